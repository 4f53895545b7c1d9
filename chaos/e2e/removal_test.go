package e2e

import (
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// Unregistering a thousand ranks at once, at any nodes, takes few Raft entries and not one per slot and node.
// The test counts entries, not time.
func TestClusterForgetsManyWorkers(t *testing.T) {
	testtier.Long.Require(t)
	const workers, ranks, most = 100, 10, 60
	c := startCluster(t, 3)
	urls := c.urls()
	everyWorker := func(do func(url string, id int)) {
		var inFlight sync.WaitGroup
		for id := range workers {
			inFlight.Go(func() { do(urls[id%len(urls)], id+1) })
		}
		inFlight.Wait()
	}
	post := func(url string, body map[string]any) {
		if status, ans := call(t, "POST", url, body, nil); status/100 != 2 {
			t.Errorf("%s %v: HTTP %d %s", url, body, status, ans)
		}
	}
	everyWorker(func(url string, id int) {
		for rank := range ranks {
			post(url+"/register", map[string]any{"instance_id": id, "dp_rank": rank, "endpoint": "tcp://127.0.0.1:9", "model_name": "m", "block_size": 16})
		}
	})
	index := func() float64 { return metric(t, urls[0], "kvcluster_map_index") }
	before := c.awaitStable(index)
	everyWorker(func(url string, id int) {
		post(url+"/unregister", map[string]any{"instance_id": id, "model_name": "m"})
	})
	if entries := c.awaitStable(index) - before; entries > most {
		t.Errorf("%v entries of the log for the removal of %d ranks, at most %d", entries, workers*ranks, most)
	} else {
		t.Logf("%v entries of the log for the removal of %d ranks", entries, workers*ranks)
	}
}

// awaitStable waits until a value has not changed for 3 s, and returns it.
func (c *processes) awaitStable(number func() float64) float64 {
	c.tb.Helper()
	last, since := number(), time.Now()
	for end := since.Add(time.Minute); time.Since(since) < 3*time.Second; time.Sleep(100 * time.Millisecond) {
		if now := number(); now != last {
			last, since = now, time.Now()
		}
		if time.Now().After(end) {
			c.tb.Fatalf("no end of changes: %v", last)
		}
	}
	return last
}

// If the leave command is sent to the leaving node itself, leader or not, it follows the progress to the end
// through the other nodes.
func TestClusterLeaveSentToLeavingNode(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	leader := c.findMember(func(m memberView) bool { return m.Role == "leader" })
	other := c.findMember(func(m memberView) bool { return m.Role != "leader" })
	for _, name := range []string{other, leader} {
		code, output := c.runCommand("leave", name, "--server", c.nodes[name].url)
		if code != 0 || lastLine(output) != name+" has left" {
			t.Errorf("leave of %s: exit code %d\n%s", name, code, output)
		}
		c.awaitGone(name)
	}
}
