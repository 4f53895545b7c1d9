package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// seedsOf returns the gossip addresses of the initial members. Each node gets them in a different order, so
// that each would bootstrap if the order mattered.
func (c *processes) seedsOf(name string) (out []string) {
	names := sortedNames(c.initialMembers)
	i := max(0, slices.Index(names, name))
	for _, n := range slices.Concat(names[i:], names[:i]) {
		out = append(out, c.initialMembers[n][0])
	}
	return out
}

// newInitialMembers reserves addresses for n nodes that will bootstrap a cluster together.
func newInitialMembers(t *testing.T, n int) *processes {
	t.Helper()
	bin, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	at, err := freeAddresses(3 * n)
	if err != nil {
		t.Fatal(err)
	}
	c := &processes{tb: t, dir: t.TempDir(), bin: bin, nodes: map[string]*nodeProcess{}, initialMembers: map[string][3]string{}}
	t.Cleanup(c.stop)
	for i := range n {
		c.initialMembers[fmt.Sprintf("n%d", i+1)] = [3]string(at[3*i:])
	}
	return c
}

// wipe deletes a node's data directory.
func (c *processes) wipe(name string) {
	c.tb.Helper()
	if err := os.RemoveAll(filepath.Join(c.dir, name)); err != nil {
		c.tb.Fatal(err)
	}
}

// clusterOf returns a node's cluster ID and the foreign nodes that it has seen.
func clusterOf(t *testing.T, url string) (id, foreignNodes string) {
	t.Helper()
	var s struct {
		Cluster struct {
			ID        string
			Strangers []string
		}
	}
	if status, body := call(t, "GET", url+"/status", nil, &s); status != 200 || s.Cluster.ID == "" {
		t.Fatalf("%s: HTTP %d %s", url, status, body)
	}
	return s.Cluster.ID, strings.Join(s.Cluster.Strangers, "; ")
}

// awaitFaultTolerant waits until the cluster can lose any one node. The last voters are promoted only after
// the partitions have been distributed.
func (c *processes) awaitFaultTolerant() {
	c.tb.Helper()
	await(c.tb, 30*time.Second, func() string {
		var s api.Status
		if status, body := call(c.tb, "GET", c.anyURL()+"/status", nil, &s); status != 200 {
			return body
		}
		return s.CannotLose
	})
}

// awaitLog waits until a node's log contains a text. It works before the node serves.
func (c *processes) awaitLog(p *nodeProcess, what string) {
	c.tb.Helper()
	await(c.tb, 30*time.Second, func() string {
		if raw, _ := os.ReadFile(p.log); !strings.Contains(string(raw), what) {
			return fmt.Sprintf("%s does not say %q: %s", p.name, what, lastLines(p.log, 5))
		}
		return ""
	})
}

// Three nodes that start together with the same command, the same seeds and empty disks form one cluster. The
// bootstrap node then returns with an empty disk and does not create a second cluster, whether or not the
// others are running.
func TestClusterJointBootstrap(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	c := newInitialMembers(t, 3)
	c.startAll(nil, "n3", "n1", "n2")
	cluster, _ := clusterOf(t, c.nodes["n1"].url)

	// The bootstrap node loses its disk and restarts with the same command. It replaces its dead member.
	c.awaitFaultTolerant()
	c.kill("n1")
	c.wipe("n1")
	c.start("n1")
	c.awaitBalanced(3)

	// All nodes stop, and the bootstrap node returns alone with an empty disk. It must wait for the others.
	c.awaitFaultTolerant()
	for _, name := range []string{"n1", "n2", "n3"} {
		c.kill(name)
	}
	c.wipe("n1")
	lone, err := c.begin("n1")
	if err != nil {
		t.Fatal(err)
	}
	c.awaitLog(lone, "an unreachable seed may already have a cluster")
	c.nodes["n1"] = lone
	c.kill("n1")
	c.launchAll(nil, "n2", "n3")
	for _, name := range []string{"n2", "n3"} {
		if id, _ := clusterOf(t, c.nodes[name].url); id != cluster {
			t.Errorf("%s is in cluster %s, founded was %s", name, id, cluster)
		}
	}

	own, err := freeAddresses(1)
	if err != nil {
		t.Fatal(err)
	}
	c.expectFailure("seeds that name nobody else", 2, []string{"lists only this node"},
		"serve", "--seeds", own[0], "--gossip", own[0], "--raft", "127.0.0.1:0", "--link", "127.0.0.1:0", "--name", "s1", "--data", filepath.Join(c.dir, "s1"), "--listen", "127.0.0.1:0")
}

// A node may be started with join before its seed listens.
func TestClusterJoinBeforeTheSeed(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := newInitialMembers(t, 0)
	seed := closedPort(t)
	c.seed = seed
	early, err := c.begin("n2")
	if err != nil {
		t.Fatal(err)
	}
	c.nodes["n2"] = early
	c.awaitLog(early, "msg=joining")
	c.seed = ""
	c.start("n1", "--gossip", seed)
	c.awaitLog(early, "msg=serving")
}

// The bootstrap node is killed at any point while two nodes form a cluster. After its restart there is exactly
// one cluster.
func TestClusterInterruptedJointBootstrap(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	for _, after := range []time.Duration{50 * time.Millisecond, 300 * time.Millisecond, 500 * time.Millisecond, 800 * time.Millisecond} {
		c := newInitialMembers(t, 2)
		p, err := c.begin("n1")
		if err != nil {
			t.Fatal(err)
		}
		other, err := c.begin("n2")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(after)
		p.Kill()
		c.nodes["n2"] = other
		c.start("n1")
		await(t, 30*time.Second, func() string {
			raw, err := os.ReadFile(filepath.Join(c.dir, "n2.address"))
			if err != nil {
				return fmt.Sprintf("cut short after %v: n2 does not serve: %s", after, lastLines(other.log, 5))
			}
			other.url = "http://" + string(raw)
			return ""
		})
		c.awaitBalanced(2)
		c.stopAll()
	}
}

// A node that bootstrapped without seeds and lost its disk bootstraps a second cluster when it restarts,
// because it has no record of the first. The members of the first cluster continue without it, even if they
// restart with it as their seed.
func TestClusterSecondBootstrap(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	cluster, _ := clusterOf(t, c.nodes["n2"].url)
	bootstrapAddress := c.seed
	c.awaitFaultTolerant()
	fired := expectAlerts(t, []string{c.nodes["n3"].url}, "KVClusterTwoClusters")
	c.kill("n1")
	c.wipe("n1")
	c.seed = ""
	c.start("n1", "--gossip", bootstrapAddress)
	second, _ := clusterOf(t, c.nodes["n1"].url)
	if second == cluster {
		t.Fatal("an empty folder has made the same cluster again")
	}
	c.seed = bootstrapAddress
	c.kill("n2")
	c.start("n2")
	for _, name := range []string{"n2", "n3"} {
		await(t, 30*time.Second, func() string {
			id, foreignNodes := clusterOf(t, c.nodes[name].url)
			if id != cluster || !strings.Contains(foreignNodes, "n1 (") || !strings.Contains(foreignNodes, second) {
				return fmt.Sprintf("%s is in cluster %s and has met %q; the clusters are %s and %s", name, id, foreignNodes, cluster, second)
			}
			return ""
		})
		if code, output := c.runCommand("status", "--server", c.nodes[name].url); code != 0 || !strings.Contains(output, "another cluster uses this cluster's name: n1 (") {
			t.Errorf("status: exit code %d\n%s", code, output)
		}
		// The first cluster still has a quorum and can commit.
		body := map[string]any{"instance_id": name, "endpoint": "tcp://127.0.0.1:9", "model_name": "m", "block_size": 16}
		if status, ans := call(t, "POST", c.nodes[name].url+"/register", body, nil); status/100 != 2 {
			t.Errorf("register at %s: HTTP %d %s", name, status, ans)
		}
	}
	fired()
	if !strings.Contains(lastLines(c.nodes["n2"].log, 1000), "a seed belongs to another cluster") {
		t.Error("n2 does not warn of its seed")
	}

	// A new node with seeds in both clusters joins neither.
	of3, err := rig.GossipAddress(filepath.Join(c.dir, "n3"))
	if err != nil {
		t.Fatal(err)
	}
	c.expectFailure("a node between two clusters", 1, []string{cluster, second, "Stop the nodes"},
		"join", bootstrapAddress, "--seeds", of3, "--name", "n4", "--data", filepath.Join(c.dir, "n4"), "--listen", "127.0.0.1:0",
		"--gossip", closedPort(t), "--raft", closedPort(t), "--link", closedPort(t))
}
