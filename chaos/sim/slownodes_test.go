package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// slowDown limits the cards of nodes, and fails unless the others soon respond without marks. It returns how long that took.
func (w *world) slowDown(victims ...*node) time.Duration {
	began := time.Now()
	for _, n := range victims {
		n.setBandwidth(w.cfg.Bandwidth / 6)
	}
	w.within(20*time.Second, func() string {
		if i := slices.IndexFunc(victims, func(n *node) bool { return w.workOf(n) != "" }); i >= 0 {
			return w.workOf(victims[i])
		}
		return ""
	})
	w.requireUnmarkedBeside(victims...)
	return time.Since(began)
}

func TestNodesTurnSlowOneAfterAnother(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, roomyCluster(1), false, func(w *world) {
		w.traffic(3 * time.Second)
		for _, i := range []int{2, 3, 0, 2} {
			t.Logf("%s: %v", w.nodes[i].name, w.slowDown(w.nodes[i]))
			w.healAll()
			w.traffic(2 * time.Second)
		}
	})
}

func TestNodeFlaps(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	inWorld(t, roomyCluster(2), false, func(w *world) {
		w.traffic(3 * time.Second)
		for _, healthy := range []time.Duration{3 * time.Second, 18 * w.stuckAfter(), 0} { // the second outlasts the backoff
			t.Log(w.slowDown(w.nodes[2]))
			w.healAll()
			w.traffic(healthy)
		}
	})
}

func TestTwoOfFiveNodesAreSlow(t *testing.T) {
	testtier.System.Require(t)
	t.Parallel()
	cfg := roomyCluster(3)
	cfg.Nodes, cfg.Engines, cfg.Bandwidth = 5, 15, 12*engineRate
	inWorld(t, cfg, false, func(w *world) {
		w.traffic(3 * time.Second)
		owners, incarnations := w.view().Owners[0], w.counts.Incarnations
		t.Log(w.slowDown(w.named(owners[0].Name), w.named(owners[1].Name)))
		if w.counts.Incarnations != incarnations {
			w.fail("%d workers were cleared", w.counts.Incarnations-incarnations)
		}
	})
}
