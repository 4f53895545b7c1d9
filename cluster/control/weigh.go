package control

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// weighEvery is the interval at which measured weights are compared with the planner's. New weights
	// are adopted after unevenChecks consecutive checks show an imbalance. A short burst therefore moves
	// nothing, yet a hot prefix is striped before it exhausts its owners' memory.
	weighEvery   = 3 * time.Second
	unevenChecks = 3
)

// weighing holds the partition weights that the leader plans with. It belongs to the goroutine of Run.
type weighing struct {
	used    []float64   // nil until the first measurement
	loads   *plan.Loads // measured together with used
	latest  *plan.Loads // of the last check, adopted or not
	checked time.Time   // time of the last check
	uneven  int         // consecutive checks that showed an imbalance
}

// update adopts the measured weights if they have shown a lasting imbalance in the placement of in. It
// adopts the first measurement immediately.
func (w *weighing) update(now time.Time, every time.Duration, sizes Sizes, in plan.Input) {
	if w.used != nil && now.Sub(w.checked) < every {
		return
	}
	w.checked = now
	weights := sizes.Weights()
	in.Weights = w.used
	in.Loads = sizes.Loads()
	w.latest = in.Loads
	if weights == nil || !plan.Reweigh(in, weights) {
		w.uneven = 0
		return
	}
	w.uneven++
	if w.uneven >= unevenChecks || w.used == nil {
		w.used = weights
		w.loads = in.Loads
		w.uneven = 0
	}
}

// headroom returns plan.Input.Headroom. It is nil while memory is ample, so that a new measurement causes no new plan.
func (c *Control) headroom(v *state.View) *plan.Headroom {
	if headroom := c.deps.Sizes.Headroom(); headroom.Binds(v) {
		return headroom
	}
	return nil
}

// Shortfalls returns plan.Shortfalls as this node sees the members.
func (c *Control) Shortfalls(headroom *plan.Headroom) (now uint64, without map[string]uint64) {
	return plan.Shortfalls(plan.Input{View: c.View(), Rights: c.latestRights(), Headroom: headroom})
}
