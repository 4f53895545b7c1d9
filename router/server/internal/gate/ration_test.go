package gate

import (
	"testing"
	"time"
)

// A query takes 1 ms, which pays for 20 refusals.
func TestConnectionsAreRationedOnlyWhileRefusalsOutweighQueries(t *testing.T) {
	for name, c := range map[string]struct {
		interval time.Duration
		want     bool
	}{
		"five times the capacity":  {queryTime / 5, false},
		"fifty times the capacity": {queryTime / 50, true},
	} {
		withNode(t, func(t *testing.T, n *node) {
			if n.play(10_000, c.interval, RouterTimeout).Refused == 0 {
				t.Errorf("%s: nothing was refused", name)
			}
			if got := n.Ration(); got.Applies != c.want {
				t.Errorf("%s: %+v", name, got)
			}
			time.Sleep(rationFor)
			n.TurnedAway(false)
			if got := n.Ration(); got.Applies {
				t.Errorf("%s: after the surge and one more refusal: %+v", name, got)
			}
		})
	}
}
