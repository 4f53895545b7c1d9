package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
)

// An owner that is paused for ten seconds causes no sequence gap in any stream, and catches up afterwards
// without an operator.
func TestClusterPausedOwner(t *testing.T) {
	testtier.Long.Require(t)
	overlap(t, mostlyIdle)
	n := *surviveNodes
	c := startCluster(t, n)
	x := startTraffic(t, c, requests(300), 6)
	c.awaitSources(16)
	name := c.maxNonLeader(func(m memberView) int { return m.Partitions })
	paused := c.nodes[name]
	delete(c.nodes, name) // send it no requests meanwhile
	gaps := c.watchGaps()
	_ = paused.Signal(syscall.SIGSTOP)
	time.Sleep(10 * time.Second) // the fault itself
	_ = paused.Signal(syscall.SIGCONT)
	c.nodes[name] = paused
	c.awaitBalanced(n)
	x.settle()
	for _, g := range gaps() {
		t.Error(g)
	}
}

// watchGaps polls the currently running nodes for sequence gaps in any stream. The returned function stops the
// polling and returns the gaps that were seen.
func (c *processes) watchGaps() (end func() []string) {
	urls, seen := c.urls(), map[string]bool{}
	stop, poller, samples := make(chan struct{}), sync.WaitGroup{}, 0
	poller.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			case <-time.After(100 * time.Millisecond):
			}
			var ws []api.Worker
			resp, err := http.Get(urls[i%len(urls)] + "/workers")
			if err == nil {
				err = json.NewDecoder(resp.Body).Decode(&ws)
				resp.Body.Close()
			}
			if err != nil {
				continue
			}
			for _, w := range ws {
				for rank, l := range w.Listeners {
					samples++
					if l.Stats().Gaps > 0 {
						seen[fmt.Sprintf("rank %s at %s has %d gaps", rank, l.Endpoint, l.Stats().Gaps)] = true
					}
				}
			}
		}
	})
	return func() []string {
		close(stop)
		poller.Wait()
		if samples == 0 {
			return []string{"no node told of any stream"}
		}
		return sortedNames(seen)
	}
}
