package pressure

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport/link"
)

func TestSilentLinkOfAFullCardDelaysReplicas(t *testing.T) {
	transits := []link.Transit{{Delay: 50 * time.Millisecond}, {Silent: true, Overdue: 1600 * time.Millisecond}}
	for congested, want := range map[bool]time.Duration{true: 1600 * time.Millisecond, false: 50 * time.Millisecond} {
		if got := replicaLag(transits, congested); got != want {
			t.Errorf("congested %t: %v, want %v", congested, got, want)
		}
	}
}
