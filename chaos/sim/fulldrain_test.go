package sim

import (
	"slices"
	"testing"
	"time"
)

// The nodes are too full to take each other's last replicas, so some partitions outlast the shutdown only in snapshots.
// A worker that is cleared would regain only what its engine can still replay.
func TestFullNodesStopOneByOne(t *testing.T) {
	t.Parallel()
	for i := range uint64(max(2, *flagSchedules/6)) {
		seed := *flagFirst + i
		cfg := Config{Seed: seed, Nodes: 5, Engines: 10, Partitions: 16, Replicas: 2, Steady: true, Log: testLog()}
		inWorld(t, cfg, true, func(w *world) {
			w.traffic(2 * time.Second)
			idle := func(problem func() string) {
				for began := time.Now(); problem() != ""; w.tick(50 * time.Millisecond) {
					if time.Since(began) > endsWithin {
						w.fail("%s", problem())
						return
					}
				}
			}
			w.tick(2 * time.Second)
			for _, n := range w.nodes {
				held := int64(n.index.Load().Stats().Reserved / blockBytes)
				n.budget.Store(held * 100 / 75)
			}
			w.tick(10 * time.Second) // the leader measures the budgets
			before := w.incarnationIDs()

			for i := range w.nodes {
				n := w.nodes[(i+int(seed))%len(w.nodes)]
				n.shutDown()
				idle(func() string { return unless(n.gone, n.name+" does not end") })
			}
			for _, n := range w.nodes {
				w.restart(n)
			}
			for _, n := range w.nodes {
				idle(func() string { return unless(n.ready(), n.name+" is not ready") })
			}
			if after := w.incarnationIDs(); !slices.Equal(before, after) {
				w.fail("workers were cleared: their incarnations were %v, and are %v", before, after)
			}
			w.checkRoom()
		})
	}
}

func (w *world) incarnationIDs() (ids []uint64) {
	for _, e := range w.engines {
		l, _ := incarnationIn(w.view(), e.id)
		ids = append(ids, l.id)
	}
	return ids
}
