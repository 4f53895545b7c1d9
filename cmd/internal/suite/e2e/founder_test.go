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
	"github.com/kvcluster/kvcluster/router/api"
)

// seedsOf returns the addresses of the founders. Each node has them in another order, so that
// each would be first if the order counted.
func (c *processes) seedsOf(name string) (out []string) {
	names := sortedNames(c.founders)
	i := max(0, slices.Index(names, name))
	for _, n := range slices.Concat(names[i:], names[:i]) {
		out = append(out, c.founders[n][0])
	}
	return out
}

// newFounders has addresses for n nodes that are going to found a cluster together.
func newFounders(t *testing.T, n int) *processes {
	t.Helper()
	bin, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	at, err := freeAddresses(3 * n)
	if err != nil {
		t.Fatal(err)
	}
	c := &processes{tb: t, dir: t.TempDir(), bin: bin, nodes: map[string]*nodeProcess{}, founders: map[string][3]string{}}
	t.Cleanup(c.stop)
	for i := range n {
		c.founders[fmt.Sprintf("n%d", i+1)] = [3]string(at[3*i:])
	}
	return c
}

// wipe takes a node's disk away.
func (c *processes) wipe(name string) {
	c.tb.Helper()
	if err := os.RemoveAll(filepath.Join(c.dir, name)); err != nil {
		c.tb.Fatal(err)
	}
}

// clusterOf returns the id of the cluster that a node is in, and the strangers that it has met.
func clusterOf(t *testing.T, url string) (id, strangers string) {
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

// awaitSpare waits until the cluster can lose any one node: the last voters get their votes
// after everything has been shared.
func (c *processes) awaitSpare() {
	c.tb.Helper()
	await(c.tb, 30*time.Second, func() string {
		var s api.Status
		if status, body := call(c.tb, "GET", c.anyURL()+"/status", nil, &s); status != 200 {
			return body
		}
		return s.CannotLose
	})
}

// says waits until a node that does not serve logs something.
func (c *processes) says(p *nodeProcess, what string) {
	c.tb.Helper()
	await(c.tb, 30*time.Second, func() string {
		if raw, _ := os.ReadFile(p.log); !strings.Contains(string(raw), what) {
			return fmt.Sprintf("%s does not say %q: %s", p.name, what, lastLines(p.log, 5))
		}
		return ""
	})
}

// Three nodes are started with the same command and list of seeds, at once and with empty
// disks: they are one cluster. Whichever of them then comes back with an empty disk, be it
// the founder, and whoever runs beside it, never founds a second one.
func TestClusterFoundersTogether(t *testing.T) {
	overlap(t, mostlyIdle)
	c := newFounders(t, 3)
	c.startAll(nil, "n3", "n1", "n2")
	cluster, _ := clusterOf(t, c.nodes["n1"].url)

	// The founder loses its disk and is started again as it was. It replaces its dead self.
	c.awaitSpare()
	c.kill("n1")
	c.wipe("n1")
	c.start("n1")
	c.awaitBalanced(3)

	// All have ended, and it comes back alone and empty: it waits for the others.
	c.awaitSpare()
	for _, name := range []string{"n1", "n2", "n3"} {
		c.kill(name)
	}
	c.wipe("n1")
	lone, err := c.begin("n1")
	if err != nil {
		t.Fatal(err)
	}
	c.says(lone, "an unreachable seed may already have a cluster")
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
	c.refused("seeds that name nobody else", 2, []string{"lists only this node"},
		"serve", "--seeds", own[0], "--gossip", own[0], "--raft", "127.0.0.1:0", "--link", "127.0.0.1:0", "--name", "s1", "--data", filepath.Join(c.dir, "s1"), "--listen", "127.0.0.1:0")
}

// A node may be started with join before its seed listens.
func TestClusterJoinBeforeTheSeed(t *testing.T) {
	overlap(t, mostlyIdle)
	c := newFounders(t, 0)
	seed := closedPort(t)
	c.seed = seed
	early, err := c.begin("n2")
	if err != nil {
		t.Fatal(err)
	}
	c.nodes["n2"] = early
	c.says(early, "msg=joining")
	c.seed = ""
	c.start("n1", "--gossip", seed)
	c.says(early, "msg=serving")
}

// The founder dies while nodes begin a cluster together, in whatever moment: it is begun when it
// is started again, and there is one.
func TestClusterFoundersCutShort(t *testing.T) {
	overlap(t, mostlyIdle)
	for _, after := range []time.Duration{50 * time.Millisecond, 300 * time.Millisecond, 500 * time.Millisecond, 800 * time.Millisecond} {
		c := newFounders(t, 2)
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
		c.endAll()
	}
}

// A founder that was started alone (serve without seeds) and has lost its disk founds a second
// cluster when it is started again: nothing tells it of the first. The members of the first
// one go on without it, also when they are started again and told to join at it.
func TestClusterSecondFounder(t *testing.T) {
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	cluster, _ := clusterOf(t, c.nodes["n2"].url)
	founder := c.seed
	c.awaitSpare()
	fired := expectAlerts(t, []string{c.nodes["n3"].url}, "KVClusterTwoClusters")
	c.kill("n1")
	c.wipe("n1")
	c.seed = ""
	c.start("n1", "--gossip", founder)
	second, _ := clusterOf(t, c.nodes["n1"].url)
	if second == cluster {
		t.Fatal("an empty folder has made the same cluster again")
	}
	c.seed = founder
	c.kill("n2")
	c.start("n2")
	for _, name := range []string{"n2", "n3"} {
		await(t, 30*time.Second, func() string {
			id, strangers := clusterOf(t, c.nodes[name].url)
			if id != cluster || !strings.Contains(strangers, "n1 (") || !strings.Contains(strangers, second) {
				return fmt.Sprintf("%s is in cluster %s and has met %q; the clusters are %s and %s", name, id, strangers, cluster, second)
			}
			return ""
		})
		if code, said := c.runs("status", "--server", c.nodes[name].url); code != 0 || !strings.Contains(said, "another cluster uses this cluster's name: n1 (") {
			t.Errorf("status: exit code %d\n%s", code, said)
		}
		// The log decides there: it has a majority.
		body := map[string]any{"instance_id": name, "endpoint": "tcp://127.0.0.1:9", "model_name": "m", "block_size": 16}
		if status, ans := call(t, "POST", c.nodes[name].url+"/register", body, nil); status/100 != 2 {
			t.Errorf("register at %s: HTTP %d %s", name, status, ans)
		}
	}
	fired()
	if !strings.Contains(lastLines(c.nodes["n2"].log, 1000), "a seed belongs to another cluster") {
		t.Error("n2 does not warn of its seed")
	}

	// A new node that is told of both clusters joins neither.
	of3, err := rig.GossipAddress(filepath.Join(c.dir, "n3"))
	if err != nil {
		t.Fatal(err)
	}
	c.refused("a node between two clusters", 1, []string{cluster, second, "Stop the nodes"},
		"join", founder, "--seeds", of3, "--name", "n4", "--data", filepath.Join(c.dir, "n4"), "--listen", "127.0.0.1:0",
		"--gossip", closedPort(t), "--raft", closedPort(t), "--link", closedPort(t))
}
