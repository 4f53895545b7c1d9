package sim

import (
	"bytes"
	"maps"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// onNextPeek calls f with the receiver and the body of the next peek. The result is set once that has happened.
// Package link documents the offsets.
func (w *world) onNextPeek(f func(owner string, body []byte)) *atomic.Bool {
	const kindAt, request, methodAt = 3, 7, 33
	seen := new(atomic.Bool)
	for _, from := range w.nodeNames() {
		for _, to := range w.nodeNames() {
			w.net.mem.SetMeshFault(from, to, func(m []byte) []time.Duration {
				isPeek := m[kindAt] == request && bytes.HasPrefix(m[methodAt:], []byte(wire.MethodPeek))
				if isPeek && seen.CompareAndSwap(false, true) {
					f(to, m[methodAt+len(wire.MethodPeek):])
				}
				return w.net.onLink(pair{from, to})
			})
		}
	}
	return seen
}

// spoilNextPeek makes an owner respond to the next peek that its replicas are closed, by changing the incarnation
// in the request.
func (w *world) spoilNextPeek() *atomic.Bool {
	const incarnationAt = 8
	return w.onNextPeek(func(_ string, body []byte) { body[incarnationAt]++ })
}

// An owner dies while the new ingest node fetches its replicas. Other owners have them too, so the worker must keep its blocks.
func TestFailoverSurvivesTheSourceOfItsDump(t *testing.T) {
	t.Parallel()
	inWorld(t, Config{Seed: 1, Nodes: 5, Engines: 1, Partitions: 5, Replicas: 3, Log: testLog()}, false, func(w *world) {
		w.traffic(5 * time.Second) // a new process would wait for all owners
		w.setDistance(farDelay)
		incarnations := w.counts.Incarnations
		source := make(chan string, 1)
		w.onNextPeek(func(owner string, _ []byte) { source <- owner })
		w.named(firstIngestNode(w)).kill()
		for end := time.Now().Add(detect + 5*time.Second); len(source) == 0; w.tick(farDelay / 2) {
			if time.Now().After(end) {
				w.fail("no replica was dumped")
				return
			}
		}
		w.named(<-source).kill()
		w.traffic(w.adoptTimeout() + 2*time.Second)
		if w.counts.Incarnations != incarnations {
			w.fail("the worker was cleared")
		}
	})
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
					all[rank.Incarnation] = true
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
