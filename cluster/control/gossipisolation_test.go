package control

import (
	"testing"
	"time"
)

func TestLeaderIsolatedFromGossipResignsAndTakesNoStream(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		inWorld(t, func(w *world) {
			w.cluster(nodes)
			old := w.leader()
			for i := range 2 * nodes {
				w.register(old.name, i)
			}
			w.settle()
			sources := func() int { return progressOf(old.p().ctl.View(), old.name).Sources }
			before := sources()
			old.set(func(p *process) { p.noGossip = true })
			w.connect()
			w.await("another node leads and has taken the streams", 10*time.Second, func() bool {
				if n := sources(); n > before {
					t.Fatalf("%d nodes: the old leader ingests %d streams; it had %d", nodes, n, before)
				}
				leader := w.leader()
				return leader != nil && leader != old && sources() == 0
			})
			old.set(func(p *process) { p.noGossip = false })
			w.connect()
			w.settle()
		})
	}
}
