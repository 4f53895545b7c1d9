package e2e

import (
	"sync"
	"testing"
	"time"
)

// A thousand ranks that are unregistered at the same time, on any node, cost a cluster a few
// entries of its log, not one for each slot and node. Entries are counted, not seconds.
func TestClusterForgetsManyWorkers(t *testing.T) {
	const workers, ranks, most = 100, 10, 60
	c := startCluster(t, 3)
	urls := c.urls()
	everyWorker := func(do func(url string, id int)) {
		var doing sync.WaitGroup
		for id := range workers {
			doing.Go(func() { do(urls[id%len(urls)], id+1) })
		}
		doing.Wait()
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
	before := c.calm(index)
	everyWorker(func(url string, id int) {
		post(url+"/unregister", map[string]any{"instance_id": id, "model_name": "m"})
	})
	if entries := c.calm(index) - before; entries > most {
		t.Errorf("%v entries of the log for the removal of %d ranks, at most %d", entries, workers*ranks, most)
	} else {
		t.Logf("%v entries of the log for the removal of %d ranks", entries, workers*ranks)
	}
}

// calm waits until a number has been the same for a while, and returns it.
func (c *processes) calm(number func() float64) float64 {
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

// A leave that is asked for at the node that leaves, whoever that is, is followed to its end at
// the others.
func TestClusterLeaveAskedThere(t *testing.T) {
	overlap(t, mostlyIdle)
	c := startCluster(t, 3)
	leader := c.holder(func(m memberView) bool { return m.Role == "leader" })
	other := c.holder(func(m memberView) bool { return m.Role != "leader" })
	for _, name := range []string{other, leader} {
		code, said := c.runs("leave", name, "--server", c.nodes[name].url)
		if code != 0 || lastLine(said) != name+" has left" {
			t.Errorf("leave of %s: exit code %d\n%s", name, code, said)
		}
		c.awaitGone(name)
	}
}
