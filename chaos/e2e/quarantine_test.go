package e2e

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// One of three nodes applies a tenth of its frames, and never stalls.
func TestClusterQuarantinesASlowNode(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	var slow atomic.Bool
	urls := startNodes(t, 3, func(c *node.Config) {
		victim := c.Name == "n3"
		c.Partitions = 6
		c.WrapIndex = func(x indexer.Index) indexer.Index {
			return &brokenIndex{Index: x, write: func(w indexer.Writer, f indexer.Frame) error {
				if victim && slow.Load() {
					time.Sleep(100 * time.Millisecond)
				}
				return w.Write(f)
			}}
		}
	})
	defer slow.Store(false)
	sockets, prompt := newSockets(t), makePrompt(1, 0, 8, 0)
	var engines []*manualEngine
	for id := range 3 {
		e := newManualEngine(t, sockets, urls[0], "m", id+1, nil)
		e.store(prompt, 0, 4, indexer.Device)
		e.settle(prompt)
		engines = append(engines, e)
	}
	members := func() (all []api.Member) {
		call(t, "GET", urls[0]+"/members", nil, &all)
		return all
	}
	await(t, time.Minute, func() string {
		if all := members(); slices.ContainsFunc(all, func(m api.Member) bool { return m.Sources != 1 || m.Ready != 4 }) {
			return fmt.Sprintf("the work is not spread: %+v", all)
		}
		return ""
	})

	fired := expectAlerts(t, urls[:1], "KVClusterNodeQuarantined")
	slow.Store(true)
	batch := 0
	fired(func() {
		for range 10 {
			for _, e := range engines {
				e.store(makePrompt(2+batch, 0, 1, 0), 0, 1, indexer.Device)
				e.send()
			}
			batch++
		}
	})
	for _, e := range engines {
		e.store(prompt, 4, 8, indexer.Device)
		e.send()
	}
	// The quarantine may be complete already, and an unmarked score may lack a batch that is younger than this.
	stalenessBound := time.After(550 * time.Millisecond)
	await(t, time.Minute, func() string {
		if m := members()[2]; m.Phase != "quarantined" || m.Sources+m.Partitions > 0 {
			return fmt.Sprintf("the slow node: %+v", m)
		}
		return lacksProblem(t, urls[0], "node_quarantined", "n3 is quarantined: its CPU")
	})
	<-stalenessBound
	for _, e := range engines {
		awaitCurrent(t, urls[0], e, prompt, 8)
	}
	if lacksProblem(t, urls[0], "events_lost", "") == "" {
		t.Error("a worker was cleared")
	}
	if status, body := call(t, "GET", urls[2]+"/ready", nil, nil); status != 503 || !strings.Contains(body, `"quarantined"`) {
		t.Errorf("/ready: HTTP %d %s", status, body)
	}
}
