package e2e

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// Several nodes ingest dead workers, so a full owner must ask the others for their blocks too.
func TestFullClusterDropsDeadWorkersFirst(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	const nodes, blocks, deadPrompts, step = 3, 128, 150, 30
	url := startNodes(t, nodes, func(c *node.Config) {
		c.Index.Lanes = 1
		c.Index.MemoryLimit = 2 << 20
		c.Ingest.DeadAfter = time.Second
	})[0]
	sockets := newSockets(t)
	stored := 0
	store := func(e *manualEngine, prompts int) {
		for range prompts {
			stored++
			e.store(makePrompt(100+stored, 0, blocks, blocks), 0, blocks, indexer.Device)
		}
		e.send()
		await(t, 20*time.Second, func() string { // not awaitBatches, whose counter restarts when a stream moves
			if applied := listenerOf(t, url, e.id).Sequence; applied == nil || *applied+1 < e.seq {
				return fmt.Sprintf("batch %d of worker %s is not applied", e.seq-1, e.id)
			}
			return ""
		})
	}
	inDoubt := func(e *manualEngine, reason string) bool {
		return slices.ContainsFunc(listenerOf(t, url, e.id).Doubts, func(d api.Doubt) bool { return d.Reason == reason })
	}

	var dead []*manualEngine
	readers := map[string]bool{}
	for id := 1; id <= nodes; id++ {
		e := newManualEngine(t, sockets, url, "m", id, nil)
		store(e, deadPrompts)
		readers[listenerOf(t, url, e.id).Reader] = true
		e.die()
		dead = append(dead, e)
	}
	if len(readers) < 2 {
		t.Fatalf("only %v ingest a worker", readers)
	}
	for _, e := range dead {
		await(t, 20*time.Second, func() string {
			if !inDoubt(e, "dead") {
				return fmt.Sprintf("worker %s is not dead", e.id)
			}
			return ""
		})
	}

	// The live worker is the largest, so a common limit would take its blocks first.
	live := newManualEngine(t, sockets, url, "m", nodes+1, nil)
	untouched := func(e *manualEngine) bool {
		held, reported := listenerOf(t, url, e.id).Held["device"]
		return !reported || held == deadPrompts*blocks
	}
	prompts := 0
	for slices.ContainsFunc(dead, untouched) {
		if prompts > 3000 || inDoubt(live, "memory_limit") {
			t.Fatalf("a dead worker has all its blocks after %d prompts; the live one: %+v", prompts, listenerOf(t, url, live.id).Doubts)
		}
		store(live, step)
		prompts += step
	}
	if prompts <= deadPrompts {
		t.Errorf("the live worker's %d prompts are too few to show an order", prompts)
	}
	await(t, 10*time.Second, func() string {
		if l := listenerOf(t, url, live.id); l.Held["device"] != uint64(prompts*blocks) || len(l.Doubts) > 0 {
			return fmt.Sprintf("the live worker holds %d of %d blocks, with the doubts %v", l.Held["device"], prompts*blocks, l.Doubts)
		}
		return ""
	})
}
