package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// stopAll sends all nodes SIGTERM and waits until they have exited.
func (c *processes) stopAll() {
	c.tb.Helper()
	for name := range c.nodes {
		c.signal(name, syscall.SIGTERM)
	}
	for name, p := range c.nodes {
		if err := p.Wait(30 * time.Second); err != nil {
			c.tb.Errorf("node %s %v", name, err)
		}
		delete(c.nodes, name)
	}
}

// startAll starts nodes concurrently and waits until the cluster is balanced.
func (c *processes) startAll(flags []string, names ...string) {
	c.tb.Helper()
	c.launchAll(flags, names...)
	c.awaitBalanced(len(names))
}

// launchAll starts nodes concurrently, because none serves before a quorum is up.
func (c *processes) launchAll(flags []string, names ...string) {
	c.tb.Helper()
	var mu sync.Mutex
	var all sync.WaitGroup
	for _, name := range names {
		all.Go(func() {
			p, err := c.launch(name, flags...)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				c.tb.Error(err)
				return
			}
			c.nodes[name] = p
		})
	}
	all.Wait()
	if c.tb.Failed() {
		c.tb.FailNow()
	}
}

// workerIncarnations waits for want active ranks. It returns the number of incarnations of each since its
// ingest node started, and the blocks that they hold in total.
func (c *processes) workerIncarnations(want int) (incarnations map[string]uint64, held uint64) {
	c.tb.Helper()
	await(c.tb, 60*time.Second, func() string {
		var ws []api.Worker
		_, body := call(c.tb, "GET", c.anyURL()+"/workers", nil, &ws)
		incarnations, held = map[string]uint64{}, 0
		for _, w := range ws {
			for rank, l := range w.Listeners {
				if l.Status != "active" || l.Lives == 0 {
					return fmt.Sprintf("worker %v is not read: %s", w.Instance, body)
				}
				incarnations[fmt.Sprint(w.Instance, "/", rank)] = l.Lives
				for _, n := range l.Held {
					held += n
				}
			}
		}
		if len(incarnations) != want {
			return fmt.Sprintf("%d of %d workers: %s", len(incarnations), want, body)
		}
		return ""
	})
	return incarnations, held
}

// All three nodes stop and restart. The engines can replay only their last batches, so the blocks must come
// from the index snapshots. Every response is exact, and no worker begins a new incarnation, even if one
// snapshot is damaged.
func TestSnapshotRestartOfAllNodes(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	const workers, buffer = 8, 24
	c := startCluster(t, 3)
	x := feed(t, c, mockengine.Config{
		Workers: workers, Formats: []mockengine.Format{mockengine.VLLMMap, mockengine.SGLangArray},
		BlockSize: 16, Capacity: 4096, Trace: conversations(t, requests(300)), Speedup: 60, Buffer: buffer,
	})
	x.settle()
	_, before := c.workerIncarnations(workers)
	if before < 10_000 {
		t.Fatalf("only %d blocks are held", before)
	}

	restart := func(what string, between func(), flags ...string) {
		t.Helper()
		c.stopAll()
		between()
		begin := time.Now()
		c.startAll(flags, "n1", "n2", "n3")
		incarnations, held := c.workerIncarnations(workers)
		for w, n := range incarnations {
			if n != 1 {
				t.Errorf("%s: worker %s has begun %d new lives", what, w, n-1)
			}
		}
		if held != before {
			t.Errorf("%s: %d blocks are held, before %d", what, held, before)
		}
		t.Logf("%s: all is there %v after the start", what, time.Since(begin).Round(100*time.Millisecond))
		x.settle()
	}
	restart("restart of all nodes, at other addresses than the log knows", func() {}, "--raft", "127.0.0.1:0")
	restart("restart of all nodes, each at the addresses that another one had", func() {
		at := func(name string) string { return filepath.Join(c.dir, name, "addresses.json") }
		for _, step := range [][2]string{{at("n1"), at("n0")}, {at("n2"), at("n1")}, {at("n3"), at("n2")}, {at("n0"), at("n3")}} {
			if err := errors.Join(os.MkdirAll(filepath.Dir(step[1]), 0o755), os.Rename(step[0], step[1])); err != nil {
				t.Fatal(err)
			}
		}
	})

	// Damage the node with the most blocks, because most prompts lie in one partition.
	largest, most := "", uint64(0)
	for name, p := range c.nodes {
		var res api.Snapshot
		if status, body := call(t, "POST", p.url+"/snapshot", nil, &res); status != 200 || res.Copies == 0 {
			t.Fatalf("POST /snapshot: HTTP %d %s", status, body)
		}
		if res.Blocks > most {
			largest, most = name, res.Blocks
			t.Logf("a snapshot of %d blocks has %d bytes, %.1f a block, and took %.3f s", res.Blocks, res.Bytes, float64(res.Bytes)/float64(res.Blocks), res.Seconds)
		}
	}
	if most == 0 {
		t.Fatal("no node has anything to save")
	}

	file := filepath.Join(c.dir, largest, "copies.snap")
	restart("restart of all nodes, the file of one damaged", func() {
		raw, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		raw[len(raw)/2] ^= 4
		if err := os.WriteFile(file, raw, 0o600); err != nil {
			t.Fatal(err)
		}
	})
	if !fileExists(filepath.Join(c.dir, largest, "copies.bad")) {
		t.Error("the damaged file was not moved aside")
	}
	if problem := lacksProblem(t, c.nodes[largest].url, "snapshot_damaged", "copies.snap"); problem != "" {
		t.Error(problem)
	}
	if raw, err := os.ReadFile(filepath.Join(c.dir, largest+".log")); err != nil || !bytes.Contains(raw, []byte("cannot be used")) {
		t.Errorf("the log says nothing of the damaged file: %v", err)
	}

	// Control: without the snapshots blocks are lost, so replay alone could not have restored them.
	c.stopAll()
	for _, name := range []string{"n1", "n2", "n3"} {
		if err := os.Remove(filepath.Join(c.dir, name, "copies.snap")); err != nil {
			t.Error(err)
		}
	}
	c.startAll(nil, "n1", "n2", "n3")
	if _, held := c.workerIncarnations(workers); held >= before {
		t.Errorf("%d blocks are held without any file: the engines' replay reaches too far for this test", held)
	}
}

// All nodes lose power while the workers continue. The nodes restore snapshots that are about a second old
// and replay the later batches. Every response is exact, and no worker begins a new incarnation.
func TestSnapshotPowerCut(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	const workers = 8
	flags := []string{"--snapshot-every", "1s"}
	c := startCluster(t, 3, flags...)
	x := feed(t, c, mockengine.Config{
		Workers: workers, Formats: []mockengine.Format{mockengine.VLLMMap, mockengine.SGLangArray},
		BlockSize: 16, Capacity: 2048, Trace: conversations(t, requests(300)), Speedup: 6,
	})
	await(t, 60*time.Second, func() string {
		if _, held := c.workerIncarnations(workers); held < 6000 {
			return fmt.Sprintf("%d blocks are held", held)
		}
		return ""
	})
	// Owners receive each slot's cursor once a second.
	mark := time.Now().Add(2 * time.Second)
	await(t, 60*time.Second, func() string {
		for name := range c.nodes {
			info, err := os.Stat(filepath.Join(c.dir, name, "copies.snap"))
			if err != nil || info.ModTime().Before(mark) {
				return fmt.Sprintf("no fresh snapshot of %s: %v", name, err)
			}
		}
		return ""
	})
	for _, name := range sortedNames(c.nodes) {
		c.kill(name)
	}
	select {
	case <-x.fleet.Done():
		t.Error("the traffic was over before the power cut")
	default:
	}
	c.startAll(flags, "n1", "n2", "n3")
	incarnations, _ := c.workerIncarnations(workers)
	for w, n := range incarnations {
		if n != 1 {
			t.Errorf("worker %s has begun %d new lives", w, n-1)
		}
	}
	x.settle()
}

func TestFailingSnapshotsAreAProblem(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 1)
	url := c.nodes["n1"].url
	fired := expectAlerts(t, []string{url}, "KVClusterSnapshotsFail")
	obstacle := filepath.Join(c.dir, "n1", "copies.snap")
	if err := os.MkdirAll(filepath.Join(obstacle, "directory"), 0o755); err != nil {
		t.Fatal(err)
	}
	fired(func() { call(t, "POST", url+"/snapshot", nil, nil) })
	awaitProblem(t, url, "snapshot_failing")

	if err := os.RemoveAll(obstacle); err != nil {
		t.Fatal(err)
	}
	c.succeeds("snapshot", "--server", url)
	expectAlerts(t, []string{url}, "KVClusterSnapshotsFail")
}
