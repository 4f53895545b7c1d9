package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The nodes are too full to take each other's last replicas, so some partitions outlast the shutdown only in snapshots.
// A worker that is cleared would regain only what its engine can still replay.
func TestFullNodesStopOneByOne(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for i := range uint64(max(2, flagSchedules()/6)) {
		seed := *flagFirst + i
		cfg := Config{Seed: seed, Nodes: 5, Engines: 10, Partitions: 16, Replicas: 2, Steady: true, Log: testLog()}
		inWorld(t, cfg, true, func(w *world) {
			first := int(seed) % len(w.nodes)
			w.stopFullNodes(75, slices.Concat(w.nodes[first:], w.nodes[:first]))
		})
	}
}

// With seven nodes the quorum outlasts some partitions, so streams still fail over and replicas still move.
func TestSevenFullNodesStopInAnyOrder(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	for i := range uint64(max(2, flagSchedules()/6)) {
		seed := *flagFirst + i
		cfg := Config{Seed: seed, Nodes: 7, Engines: 1 + int(seed%3), Partitions: 32, Replicas: 2, Steady: true, Grace: time.Minute, Log: testLog()}
		inWorld(t, cfg, true, func(w *world) {
			order := slices.Clone(w.nodes)
			rand.New(rand.NewPCG(seed, 0)).Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
			w.stopFullNodes(66, order)
		})
	}
}

// stopFullNodes gives each node a budget that its blocks fill to a percentage, stops the nodes one by one, and
// starts them again.
func (w *world) stopFullNodes(percent int64, order []*node) {
	w.traffic(2 * time.Second)
	w.tick(2 * time.Second)
	for _, n := range w.nodes {
		held := int64(n.index.Load().Stats().Reserved / blockBytes)
		n.budget.Store(held * 100 / percent)
	}
	w.tick(10 * time.Second) // the leader measures the budgets
	before := w.incarnationIDs()

	for _, n := range order {
		n.shutDown()
		w.await(endsWithin, func() string { return unless(n.gone, n.name+" does not end") })
	}
	for _, n := range w.nodes {
		w.restart(n)
	}
	w.requireIncarnations(before)
	w.checkHeadroom()
}

func (w *world) incarnationIDs() (ids []uint64) {
	for _, e := range w.engines {
		l, _ := incarnationIn(w.view(), e.id)
		ids = append(ids, l.id)
	}
	return ids
}
