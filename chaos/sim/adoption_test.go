package sim

import (
	"bytes"
	"maps"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// spoilNextPeek makes an owner respond to the next peek that its replicas are closed, by changing the incarnation
// in the request. The result is set once that has happened. Package link documents the offsets.
func (w *world) spoilNextPeek() *atomic.Bool {
	const kindAt, request, methodAt = 3, 7, 33
	const incarnationAt = methodAt + len(copywire.MethodPeek) + 8
	spoiled := new(atomic.Bool)
	for _, from := range w.nodeNames() {
		for _, to := range w.nodeNames() {
			w.net.mem.SetMeshFault(from, to, func(m []byte) []time.Duration {
				isPeek := m[kindAt] == request && bytes.HasPrefix(m[methodAt:], []byte(copywire.MethodPeek))
				if isPeek && spoiled.CompareAndSwap(false, true) {
					m[incarnationAt]++
				}
				return w.net.onLink(pair{from, to})
			})
		}
	}
	return spoiled
}

// An owner dumps a replica as closed if a late frame of the previous ingest node arrives during the capture.
// The replica is still intact, so the worker must keep its blocks.
func TestFailoverSurvivesAReplicaThatClosesDuringItsDump(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 4, Engines: 7, Partitions: 8, Replicas: 2, Log: testLog()}, false, func(w *world) {
		incarnations := func() map[uint64]bool {
			all := map[uint64]bool{}
			v := w.view()
			for id := range v.AllAssignments() {
				source, _ := v.Catalog.Source(id)
				for _, rank := range source.Ranks {
					all[rank.Life] = true
				}
			}
			return all
		}
		w.traffic(2 * time.Second)
		before := incarnations()
		spoiled := w.spoilNextPeek()
		w.which(func(n *node) bool { return !n.leads.Load() })[0].kill()
		w.traffic(detect + 5*time.Second)
		if !spoiled.Load() {
			w.fail("no replica was dumped")
		}
		if after := incarnations(); !maps.Equal(before, after) {
			w.fail("a slot started over: the incarnations were %v, and are %v", before, after)
		}
	})
}

// A new process waits for all owners, even a dead one. That delays a failover to it, but the worker keeps its blocks.
func TestFailoverToANodeThatHasJustStarted(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 3, Engines: 1, Partitions: 4, Replicas: 2, Pinned: true, Log: testLog()}, false, func(w *world) {
		victim := w.which(func(n *node) bool { return n.name != leader(w) })[0]
		before := w.view().Catalog.Sources()[0]
		w.commit(state.Command{Assign: &state.Assign{Source: before.ID, Node: victim.name}})
		w.place(0, victim, w.named(leader(w)))
		w.traffic(3 * tServe)
		joiner := w.addNode(false)
		w.traffic(200 * time.Millisecond)
		victim.kill()
		w.proposeAtLeader(state.Command{Assign: &state.Assign{Source: before.ID, Node: joiner.name}})
		w.traffic(6 * time.Second)
		w.wantFailedOver(before, victim)
	})
}
