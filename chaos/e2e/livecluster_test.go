package e2e

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/client"
)

// liveCluster is three members on their own hosts, under events and queries.
type liveCluster struct {
	*machines
	nodes map[rig.Host]*rig.Process
	token string // of the gateway; an open cluster ignores it
	// stored counts the prompts that each engine has published.
	stored atomic.Int64
	// stopEngines and stopGateway return once the events or the queries have ended.
	stopEngines, stopGateway func()
}

const liveEngines, liveBlocks = 6, 4

// liveReplayBuffer holds the batches of 100 s.
const liveReplayBuffer = 500

func livePrompt(i int64) []uint32 { return makePrompt(int(i)+1, 0, liveBlocks, 0) }

// startLiveCluster starts the members and the traffic. Without replay, a block that the nodes lose stays lost.
func startLiveCluster(m *machines, bin, flags string, replay bool) *liveCluster {
	c := &liveCluster{machines: m, nodes: map[rig.Host]*rig.Process{}}
	m.write("cluster.key", clusterKey)
	c.token = m.mustRun(rig.Hub, "token query"+withKey)
	for h := rig.Host(1); h < outsider; h++ {
		c.nodes[h] = m.startAs(bin, h, c.line(h, flags))
	}
	m.awaitSettled()
	registrar := m.withAdminToken(at(1, 8090))
	var engines []*manualEngine
	sockets := newSockets(m)
	for id := range liveEngines {
		engines = append(engines, newManualEngine(m, sockets, registrar, "m", id, func(e *manualEngine) {
			e.host = rig.Hub.IP()
			e.noReplay = !replay
			e.buffer = liveReplayBuffer
		}))
	}
	time.Sleep(time.Second) // nothing shows that a publisher has read its subscription
	c.publish(engines)
	for _, e := range engines {
		for range liveReplayBuffer { // empty batches, so that no replay can restore the first prompt
			e.send()
		}
	}
	c.awaitAllBlocks()

	c.stopEngines = c.inBackground(func(ctx context.Context) {
		for ctx.Err() == nil {
			c.publish(engines)
			time.Sleep(200 * time.Millisecond)
		}
	})
	c.stopGateway = c.inBackground(c.query)
	return c
}

// withAdminToken returns the URL of a relay to a node, which adds the token of the role admin.
func (m *machines) withAdminToken(node string) string {
	token := m.mustRun(rig.Hub, "token admin"+withKey)
	relay := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(&url.URL{Scheme: "http", Host: node})
		r.Out.Header.Set("Authorization", "Bearer "+token)
	}})
	m.Cleanup(relay.Close)
	return relay.URL
}

func (c *liveCluster) inBackground(task func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { task(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	c.Cleanup(stop)
	return stop
}

// line relaxes the timeouts that a busy test machine would exceed.
func (c *liveCluster) line(h rig.Host, flags string) string {
	return memberLine(h) + " --partitions 16 --lanes 1 --query-deadline 2s --detection 5s --drain-delay 500ms" + flags
}

func (c *liveCluster) publish(engines []*manualEngine) {
	for _, e := range engines {
		e.store(livePrompt(c.stored.Load()), 0, liveBlocks, indexer.Device)
		e.send()
	}
	c.stored.Add(1)
}

// query is a gateway. No request may fail, and an unmarked response must have every engine's first prompt.
func (c *liveCluster) query(ctx context.Context) {
	gateway, err := client.NewWithOptions("10.77.0.1,10.77.0.2,10.77.0.3", client.Options{
		Timeout: 10 * time.Second,
		Spread:  true,
		Token:   func() string { return c.token },
	})
	if err != nil {
		c.Error(err)
		return
	}
	defer gateway.Close()
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		scores, err := gateway.Query(context.WithoutCancel(ctx), client.Query{Model: "m", Tokens: livePrompt(0)})
		if err != nil || scores.Complete() && len(scores.Instances) != liveEngines {
			c.Errorf("a query: %+v, %v", scores, err)
			return
		}
	}
}

func (c *liveCluster) awaitAllBlocks() {
	c.Helper()
	for i := range c.stored.Load() {
		h := 1 + rig.Host(i%3)
		await(c, 20*time.Second, func() string {
			r := c.request(h, "POST "+localNode+"/query "+string(promptBody("m", livePrompt(i))))
			if strings.Count(r.body, fmt.Sprintf(`"gpu":%d`, liveBlocks*blockTokens)) != liveEngines {
				return fmt.Sprintf("prompt %d at n%d: %d %s", i, h, r.status, r.body)
			}
			return ""
		})
	}
}

func (c *liveCluster) restart(h rig.Host, bin, flags string) {
	c.Helper()
	c.terminate(c.nodes[h])
	c.nodes[h] = c.startAs(bin, h, c.line(h, flags))
	c.awaitSettled()
}

func (c *liveCluster) expectOpen() {
	c.Helper()
	for h := range c.nodes {
		c.expect(c.request(outsider, "POST "+at(h, 8090)+oneQuery), 200, "")
	}
}

// stopAll sends SIGTERM to all nodes at once, and waits for their exit. The engines keep publishing.
func (c *liveCluster) stopAll() {
	c.Helper()
	c.stopGateway()
	for _, p := range c.nodes {
		if err := p.Signal(syscall.SIGTERM); err != nil {
			c.Fatal(err)
		}
	}
	for _, p := range c.nodes {
		if err := p.Wait(time.Minute); err != nil {
			c.Fatal(err)
		}
	}
}

func (c *liveCluster) startAll(flags string) {
	c.Helper()
	for h := range c.nodes {
		c.nodes[h] = c.start(h, c.line(h, flags))
	}
	c.awaitSettled()
	c.stopGateway = c.inBackground(c.query)
}

// finish expects a closed cluster at the latest protocol that has lost nothing.
func (c *liveCluster) finish() {
	c.Helper()
	for h := range c.nodes {
		c.expect(c.request(outsider, "POST "+at(h, 8090)+oneQuery), 401, "")
		c.mustFail(outsider, "join --name n4 --insecure "+h.IP(), "this node has no key")
		c.awaitReply(h, "GET "+localNode+"/status", fmt.Sprintf(`"protocol":%d`, state.LatestProtocol))
	}
	c.stopEngines()
	c.stopGateway()
	c.awaitAllBlocks()
}

func (m *machines) files(dir string) map[string]string {
	contents := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		raw, err := os.ReadFile(path)
		contents[path] = string(raw)
		return err
	})
	if err != nil {
		m.Fatal(err)
	}
	return contents
}

// previous returns the binary of the previous release.
func (m *machines) previous() string {
	if m.Previous == "" {
		m.Fatalf("this checkout lacks release %s; run git fetch --unshallow", previousRelease.commit)
	}
	return m.Previous
}

// The steps are those of docs/operating.md, with one rollback.
func TestKeyedClusterIsUpgradedNodeByNode(t *testing.T) {
	testtier.System.Require(t)
	onMachines(t, int(outsider), func(m *machines) {
		c := startLiveCluster(m, m.previous(), withKey, false)
		c.restart(1, m.Binary, withKey)
		c.restart(2, m.Binary, withKey)
		c.restart(2, m.Previous, withKey)
		c.restart(3, m.Binary, withKey)
		c.restart(2, m.Binary, withKey)
		c.finish()
	})
}

// The steps are those of docs/security.md. First, one node is given the key too early.
func TestFullRestartAddsAKey(t *testing.T) {
	testtier.System.Require(t)
	onMachines(t, int(outsider), func(m *machines) {
		c := startLiveCluster(m, m.Binary, " --insecure", true)
		c.terminate(c.nodes[2])
		m.mustFail(2, c.line(2, withKey), "To add a key, stop all nodes")
		c.nodes[2] = m.start(2, c.line(2, " --insecure"))
		c.awaitSettled()
		c.expectOpen()

		c.stopAll()
		c.startAll(withKey)
		c.finish()
	})
}

// A cluster of release 1.2 that is held at protocol 14 is open, and its directories say so in access.json.
func TestHeldClusterClosesAtAFullRestart(t *testing.T) {
	testtier.System.Require(t)
	onMachines(t, int(outsider), func(m *machines) {
		const held = withKey + " --max-protocol 14"
		c := startLiveCluster(m, m.previous(), held, true)
		c.expectOpen()
		time.Sleep(3 * time.Second) // release 1.2 sends cursors only each second, and the first burst has outrun the replay
		c.stopAll()

		before := m.files("n1")
		m.mustFail(1, c.line(1, ""), "--key-file")
		m.mustFail(1, c.line(1, held), gossip.OldClusterRemedy)
		if !maps.Equal(before, m.files("n1")) {
			m.Error("a refused start has changed the data directory")
		}
		m.write("n1/access.json", `{"format":1,"keyless":true}`)
		c.startAll(withKey)
		c.finish()
	})
}
