package control

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestRerouteHoldsRebalancing(t *testing.T) {
	var r reroutes
	now := time.Now()
	for i, step := range []struct {
		after time.Duration
		state.Assignment
		want bool
	}{
		{0, state.Assignment{Tenure: 1}, false},
		{0, state.Assignment{Tenure: 2, Rerouted: true}, true},
		{rerouteHold - time.Second, state.Assignment{Tenure: 2, Rerouted: true}, true},
		{time.Second, state.Assignment{Tenure: 2, Rerouted: true}, false},
		{time.Hour, state.Assignment{Tenure: 5, Rerouted: true}, true},
	} {
		now = now.Add(step.after)
		v := &state.View{Index: uint64(i + 1), Assignments: map[uint64]state.Assignment{7: step.Assignment}}
		if got := r.recent(v, now); got != step.want {
			t.Errorf("step %d: %t, want %t", i, got, step.want)
		}
	}
}
