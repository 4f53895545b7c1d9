package pressure

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport/link"
)

func TestSilentLinkOfAFullNICDelaysReplicas(t *testing.T) {
	transits := []link.Transit{{Delay: 50 * time.Millisecond}, {Silent: true, Overdue: 1600 * time.Millisecond}}
	for congested, want := range map[bool]time.Duration{true: 1600 * time.Millisecond, false: 50 * time.Millisecond} {
		if got := replicaLag(transits, congested); got != want {
			t.Errorf("congested %t: %v, want %v", congested, got, want)
		}
	}
}

func TestOnlyRepeatedDelaysShowALackOfCPU(t *testing.T) {
	// A timer is late (L) or prompt (.), or the monitor wakes before it (e).
	delays := map[rune]time.Duration{'L': 3 * timerLate, '.': time.Millisecond, 'e': -time.Millisecond}
	for timers, want := range map[string]bool{"....L": false, "L..L..L..L": false, "L.L.L.L": true, "LLeeeeeeeeLL": true, "LLLLLL.....": false} {
		var late lateTimers
		got := false
		for _, timer := range timers {
			got = late.observe(delays[timer])
		}
		if got != want {
			t.Errorf("%s: %v", timers, got)
		}
	}
}
