package e2e

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/client"
)

// liveCluster is three members on their own hosts, under events and queries.
type liveCluster struct {
	*machines
	nodes map[rig.Host]*rig.Process
	token atomic.Value // of the gateway
	// stored counts the prompts that each engine has published. The engines have no replay, so a lost block stays lost.
	stored atomic.Int64
	stop   func()
}

const liveEngines, liveBlocks = 6, 4

func livePrompt(i int64) []uint32 { return makePrompt(int(i)+1, 0, liveBlocks, 0) }

func startLiveCluster(m *machines, bin, flags string) *liveCluster {
	c := &liveCluster{machines: m, nodes: map[rig.Host]*rig.Process{}}
	c.token.Store("")
	m.write("cluster.key", clusterKey)
	for h := rig.Host(1); h < outsider; h++ {
		c.nodes[h] = m.startAs(bin, h, c.line(h, flags))
	}
	m.awaitSettled()
	var engines []*manualEngine
	sockets := newSockets(m)
	for id := range liveEngines {
		engines = append(engines, newManualEngine(m, sockets, "http://"+at(1, 8090), "m", id, func(e *manualEngine) {
			e.host = rig.Hub.IP()
			e.noReplay = true
		}))
	}
	time.Sleep(time.Second) // nothing shows that a publisher has read its subscription
	c.publish(engines)
	c.awaitAllBlocks()

	ctx, cancel := context.WithCancel(context.Background())
	var traffic sync.WaitGroup
	traffic.Go(func() {
		for ctx.Err() == nil {
			c.publish(engines)
			time.Sleep(200 * time.Millisecond)
		}
	})
	traffic.Go(func() { c.query(ctx) })
	c.stop = func() {
		cancel()
		traffic.Wait()
	}
	m.Cleanup(c.stop)
	return c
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
		Token:   func() string { return c.token.Load().(string) },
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
	c.resume(h, bin, flags)
}

func (c *liveCluster) resume(h rig.Host, bin, flags string) {
	c.Helper()
	c.nodes[h] = c.startAs(bin, h, c.line(h, flags))
	c.awaitSettled()
}

func (c *liveCluster) giveToken() { c.token.Store(c.mustRun(rig.Hub, "token query"+withKey)) }

func (c *liveCluster) expectOpen() {
	c.Helper()
	for h := range c.nodes {
		c.expect(c.request(outsider, "POST "+at(h, 8090)+oneQuery), 200, "")
	}
}

// finish expects a closed cluster that has lost nothing.
func (c *liveCluster) finish() {
	c.Helper()
	for h := range c.nodes {
		await(c, time.Minute, func() string {
			if r := c.request(outsider, "POST "+at(h, 8090)+oneQuery); r.status != 401 {
				return fmt.Sprintf("n%d is open: %s", h, c.request(h, "GET "+localNode+"/status").body)
			}
			return ""
		})
		c.mustFail(outsider, "join --name n4 --insecure "+h.IP(), "this node has no key")
	}
	c.restart(2, c.Binary, withKey)
	c.expect(c.request(outsider, "POST "+at(2, 8090)+oneQuery), 401, "")
	if r := c.request(1, "GET "+localNode+"/status"); strings.Contains(r.body, "open_access") {
		c.Errorf("status: %s", r.body)
	}
	c.stop()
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

// upgradeByTheChangelog follows the steps of release 1.2, with one rollback. oldFlags are those under 1.1.
func upgradeByTheChangelog(t *testing.T, oldFlags string) {
	testtier.System.Require(t)
	onMachines(t, int(outsider), func(m *machines) {
		if m.Previous == "" {
			m.Fatalf("this checkout lacks release %s; run git fetch --unshallow", previousRelease.commit)
		}
		const pinned = withKey + " --max-protocol 14"
		c := startLiveCluster(m, m.Previous, oldFlags)
		c.terminate(c.nodes[1])
		before := m.files("n1")
		m.mustFail(1, c.line(1, ""), "--key-file")
		if !maps.Equal(before, m.files("n1")) {
			m.Error("a start without the key has changed the data directory")
		}
		if oldFlags == withKey { // as an earlier upgrade and rollback without the key would have left
			m.write("n1/access.json", `{"format":1,"keyless":true}`)
		}
		c.giveToken()
		c.resume(1, m.Binary, pinned)
		m.mustFail(outsider, "join 10.77.0.1 --name n4 --insecure", "this node has no key")
		if r := m.request(1, "GET "+localNode+"/status"); strings.Contains(r.body, `"key_optional":true`) != (oldFlags == "") {
			m.Errorf("only a keyless cluster may accept members without the key: %s", r.body)
		}
		c.restart(2, m.Binary, pinned)
		c.restart(2, m.Previous, oldFlags)
		c.restart(3, m.Binary, pinned)
		c.restart(2, m.Binary, pinned)

		m.expect(m.request(outsider, "POST "+at(3, 8090)+oneQuery), 200, "")
		if status := m.mustRun(1, "status"); !strings.Contains(status, outsider.IP()+" (/query, role query)") || !strings.Contains(status, "--max-protocol") {
			m.Errorf("status lacks the caller of another node, or the remedy:\n%s", status)
		}
		c.restart(1, m.Binary, withKey)
		c.restart(2, m.Binary, withKey)
		c.expectOpen()
		c.restart(3, m.Binary, withKey)
		c.finish()
	})
}

func TestKeylessClusterIsUpgradedAndCloses(t *testing.T) { upgradeByTheChangelog(t, "") }

func TestKeyedClusterIsUpgradedAndCloses(t *testing.T) { upgradeByTheChangelog(t, withKey) }

// The cluster runs the latest protocol throughout. One node gets a wrong key first.
func TestInsecureClusterGetsAKey(t *testing.T) {
	testtier.System.Require(t)
	onMachines(t, int(outsider), func(m *machines) {
		m.Setenv("KVCLUSTER_INSECURE", "true")
		c := startLiveCluster(m, m.Binary, "")
		m.Setenv("KVCLUSTER_INSECURE", "")
		c.restart(1, m.Binary, withKey)
		c.giveToken()
		m.write("other.key", strings.Repeat("ab", 32))
		c.restart(2, m.Binary, " --key-file other.key")
		c.restart(3, m.Binary, withKey)
		m.awaitReply(1, "GET "+localNode+"/status", `"members_without_key":["n2"]`)
		c.expectOpen()
		c.restart(2, m.Binary, withKey)
		c.finish()
	})
}
