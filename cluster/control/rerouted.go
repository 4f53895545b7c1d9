package control

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// rerouteHold is how long no stream is rebalanced after one had to leave a node that cannot
// reach its engine. That node has the fewest streams, so it would get all others in turn.
const rerouteHold = 10 * time.Minute

// reroutes remembers the latest reroute that a leader has seen.
type reroutes struct {
	viewed, epoch uint64 // log indexes
	at            time.Time
}

// recent reports whether a stream was rerouted within rerouteHold. A new leader cannot tell
// the age of a reroute and counts it from now.
func (r *reroutes) recent(v *state.View, now time.Time) bool {
	if r.viewed != v.Index {
		r.viewed = v.Index
		for _, a := range v.Assignments {
			if a.Rerouted && a.Tenure > r.epoch {
				r.epoch, r.at = a.Tenure, now
			}
		}
	}
	return r.epoch > 0 && now.Sub(r.at) < rerouteHold
}
