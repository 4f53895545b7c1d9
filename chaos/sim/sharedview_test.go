package sim

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// Raft commits an engine's new incarnation together with a failover of its stream, so no view shows one
// without the other. The successor finds no cursor and starts over, and the checker must accept that end.
func TestFailoverSharesAViewWithANewIncarnation(t *testing.T) {
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 3, Partitions: 4, Replicas: 2, Pinned: true}, true, func(w *world) {
		leader := w.which(func(n *node) bool { return n.leads.Load() })[0]
		followers := w.which(func(n *node) bool { return n != leader })
		v := w.view()
		source := v.Catalog.Sources()[0]
		for _, s := range v.Catalog.Sources() {
			if v.Assignment(s.ID).Node == leader.name {
				source = s
			}
		}
		e := w.engines[slices.IndexFunc(w.engines, func(e *engine) bool { return e.id == source.Worker })]
		propose := func(c state.Command) {
			w.background(time.Second, leader, func(ctx context.Context, p *process) error { return w.propose(ctx, p, c) }, func(error) {})
			w.tick(10 * time.Millisecond)
		}
		// A slow disk is no fault to the checker, so the first end uses up the engine's restart as its cause.
		for _, n := range followers {
			n.disk.SetSyncDelay(heartbeat / 3)
		}
		propose(state.Command{Abort: new(uint64(1))}) // occupies replication, so that the next two entries travel together
		e.restartInPlace()
		w.batch(e)
		w.tick(30 * time.Millisecond)
		propose(state.Command{Assign: &state.Assign{Source: source.ID, Node: followers[0].name}})

		var mu sync.Mutex
		var incarnations []uint64 // of the views after the failover
		leader.member.Control().Subscribe(func(now *state.View) {
			mu.Lock()
			defer mu.Unlock()
			s, _ := now.Catalog.Source(source.ID)
			switch moved := now.Assignment(s.ID).AssignmentEpoch != v.Assignment(s.ID).AssignmentEpoch; {
			case moved:
				incarnations = append(incarnations, s.Ranks[0].Incarnation)
			case s.Ranks[0].Incarnation != source.Ranks[0].Incarnation:
				w.fail("a view shows the new incarnation before the failover")
			}
		})
		w.traffic(2 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		if got := slices.Compact(slices.Clone(incarnations)); len(got) != 2 || got[0] == source.Ranks[0].Incarnation {
			w.fail("incarnation %d was followed by %v, want one with the failover and one after it", source.Ranks[0].Incarnation, got)
		}
	})
}
