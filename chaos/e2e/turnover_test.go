package e2e

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// Two of five nodes get SIGTERM together. Whether they leave or only stop, no block is lost.
func TestClusterScaleDown(t *testing.T) {
	testtier.Long.Require(t)
	for name, flags := range map[string][]string{"stop": {"--grace=1s", "--remove-after=2s"}, "leave": {"--leave-on-shutdown"}} {
		t.Run(name, func(t *testing.T) {
			overlap(t, mostlyIdle)
			common := []string{"--detection=5s", "--drain-delay=1s", "--drain-timeout=40s"}
			if name == "stop" {
				common = append(common, flags...)
			}
			c := startCluster(t, 3, common...)
			c.start("n4", append(common, flags...)...)
			c.start("n5", append(common, flags...)...)
			c.awaitBalanced(5)
			e := newManualEngine(t, newSockets(t), c.nodes["n1"].url, "m", 1, func(e *manualEngine) { e.buffer = 2 })
			const prompts = 100
			for i := range prompts {
				e.store(makePrompt(i, 0, 2, 0), 0, 2, indexer.Device)
				e.send()
				if i == 0 {
					e.awaitBlocks(makePrompt(0, 0, 2, 0), 2)
				}
			}
			e.awaitBlocks(makePrompt(prompts-1, 0, 2, 0), 2)

			c.signal("n4", syscall.SIGTERM)
			c.signal("n5", syscall.SIGTERM)
			n5 := c.nodes["n5"]
			delete(c.nodes, "n5") // so that it gets no requests
			c.awaitGone("n4")
			c.nodes["n5"] = n5
			c.awaitGone("n5")
			c.awaitBalanced(3)
			for i := range prompts {
				e.awaitBlocks(makePrompt(i, 0, 2, 0), 2)
			}
			if n := listenerOf(t, e.url, e.id).Lives; n != 1 {
				t.Errorf("the worker has had %d incarnations", n)
			}
		})
	}
}

// A node of cluster B gets the address of A's dead member while B's seed is down.
func TestClusterReusedAddress(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	a, b := startCluster(t, 3, "--grace=1s"), startCluster(t, 1)
	a.start("n4", "--grace=1s")
	a.awaitBalanced(4)
	a.awaitFaultTolerant()
	idA, _ := clusterOf(t, a.anyURL())
	idB, _ := clusterOf(t, b.anyURL())
	reused, err := rig.GossipAddress(filepath.Join(a.dir, "n4"))
	if err != nil {
		t.Fatal(err)
	}
	servers := strings.Join([]string{b.anyURL(), a.nodes["n1"].url, a.nodes["n2"].url}, ",")
	t.Run("a client's first address is the other cluster's", func(t *testing.T) {
		if _, out := a.runCommand("status", "--json", "--server", servers); !strings.Contains(out, `"`+idA+`"`) || !strings.Contains(out, "belongs to another cluster") {
			t.Errorf("status: %s", out)
		}
	})
	t.Run("a client's first address is frozen", func(t *testing.T) {
		b.signal("n1", syscall.SIGSTOP)
		if code, out := a.runCommand("workers", "--timeout", "1h", "--server", servers); code != 0 {
			t.Errorf("workers: exit code %d: %s", code, out)
		}
	})

	// The address is reused at once, while A's members still probe it.
	seed := b.seed
	b.kill("n1")
	a.kill("n4")
	b.initialMembers = map[string][3]string{"n1": {seed}}
	p, err := b.begin("b2", "--gossip", reused)
	if err != nil {
		t.Fatal(err)
	}
	b.nodes["b2"], b.initialMembers, b.seed = p, nil, ""
	seedReturns := time.After(20 * time.Second)
	t.Run("a dead member does not count towards the balance", func(t *testing.T) {
		await(t, time.Minute, func() string {
			var s api.Status
			if call(t, "GET", a.anyURL()+"/status", nil, &s); s.Cluster.Alive != 3 || s.Cluster.Unready > 0 || s.Cluster.Balance > 1.2 {
				return fmt.Sprintf("three even members and a dead one: %+v", s.Cluster)
			}
			return ""
		})
	})
	<-seedReturns
	b.start("n1")
	if err := p.AwaitListener(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.url = p.URL
	if id, _ := clusterOf(t, p.url); id != idB {
		t.Errorf("b2 has joined %s; A is %s and B is %s", id, idA, idB)
	}
	a.awaitLog(a.nodes["n1"], "another cluster uses this cluster's name")
	for _, url := range append(a.urls(), b.urls()...) {
		if _, foreign := clusterOf(t, url); foreign != "" {
			t.Errorf("%s reports the foreign node %s", url, foreign)
		}
	}
}

// A client leaks more connections than the node has descriptors, and then a batch is lost.
func TestLeakedConnectionsLeaveDescriptorsForReplay(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	bin, err := buildOnce()
	if err != nil {
		t.Fatal(err)
	}
	l := rig.Launcher{Command: []string{"sh", "-c", `ulimit -n 512 && exec "$0" "$@"`, bin}, Dir: t.TempDir()}
	n, err := l.Start(t.Context(), "n1", "--lanes=1", "--loops=1")
	if err != nil {
		t.Fatal(err)
	}
	defer n.Kill()
	e := newManualEngine(t, newSockets(t), n.URL, "m", 1, nil)
	prompt := makePrompt(1, 0, 3, 0)
	e.store(prompt, 0, 1, indexer.Device)
	e.send()
	e.awaitBlocks(prompt, 1)
	var leaked []net.Conn
	for range 520 {
		conn, err := net.Dial("tcp", strings.TrimPrefix(n.URL, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := conn.Write([]byte("GET /health HTTP/1.1\r\nHost: n1\r\n\r\n")); err != nil {
			t.Fatal(err)
		}
		leaked = append(leaked, conn)
	}
	last := leaked[len(leaked)-1]
	_ = last.SetDeadline(time.Now().Add(time.Minute))
	if _, err := last.Read(make([]byte, 1)); err != nil {
		t.Fatalf("the last connection gets no response: %v", err)
	}
	e.store(prompt, 1, 2, indexer.Device)
	e.withhold()
	e.store(prompt, 2, 3, indexer.Device)
	e.send()
	e.awaitBlocks(prompt, 3)
}

// awaitBlocks waits for an unmarked response with a score.
func (e *manualEngine) awaitBlocks(prompt []uint32, blocks int) {
	e.tb.Helper()
	await(e.tb, 30*time.Second, func() string {
		if ans, err := tryQuery(e.url, e.model, prompt); err != nil || ans.Partial || ans.Stale || ans.Scores[e.id]["0"] != blocks*blockTokens {
			return fmt.Sprintf("want %d blocks: %+v, %v", blocks, ans, err)
		}
		return ""
	})
}
