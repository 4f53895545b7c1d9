package control

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
)

const (
	// weighEvery is how often measured weights are compared with those that copies are
	// planned by; looks is how many times in a row they must call for other ones. A short burst
	// moves nothing, and a hot prefix is striped before it fills its owners.
	weighEvery, looks = 3 * time.Second, 3
)

// weighing is by what weights of partitions a leader plans.
type weighing struct {
	used   []float64   // nil = not known yet
	loads  *plan.Loads // measured together with used
	looked time.Time
	uneven int // looks in a row
}

// look takes over what was measured when in, which is planned by the old weights, is uneven
// by it.
func (w *weighing) look(now time.Time, every time.Duration, deps *Deps, in plan.Input) {
	if w.used != nil && now.Sub(w.looked) < every {
		return
	}
	w.looked = now
	weights := deps.Weights()
	in.Weights = w.used
	if deps.Loads != nil {
		in.Loads = deps.Loads()
	}
	if weights == nil || !plan.Reweigh(in, weights) {
		w.uneven = 0
		return
	}
	if w.uneven++; w.uneven >= looks || w.used == nil {
		w.used, w.loads, w.uneven = weights, in.Loads, 0
	}
}
