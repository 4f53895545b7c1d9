package pressure

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
	"github.com/kvcluster/kvcluster/transport/transporttest"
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
			got = late.observe(delays[timer], timerLate)
		}
		if got != want {
			t.Errorf("%s: %v", timers, got)
		}
	}
}

type healthyDisk struct{}

func (healthyDisk) DiskStalled() bool { return false }

// The leader quarantines only a node that is behind in nearly every poll. A stopped node may serve a poll before its timer.
func TestNodeThatKeepsStoppingIsAlwaysBehind(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		stop, period time.Duration // each period begins with the stop
		wantBehind   bool
	}{
		"stops that make no input late": {198 * ms, 200 * ms, true},
		"stops that outlast a level":    {698 * ms, 700 * ms, true},
		"a small CPU quota":             {95 * ms, 100 * ms, false},
		"a stall in every second":       {150 * ms, 1000 * ms, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			hub, err := link.New(link.Config{Name: "self", Cluster: "c", Boot: 1, Bind: "mem://self"}, transporttest.NewNetwork(transporttest.NetworkConfig{}), nil)
			if err != nil {
				t.Fatal(err)
			}
			directory := peers.New(peers.Deps{Self: "self", View: func() *state.View { return &state.View{} }})
			deps := Deps{Hub: hub, Peers: directory, Raft: healthyDisk{}, Utilization: func() float64 { return 0 }}
			m := NewMonitor(NewState("self", &admission.Node{}), deps)
			began := time.Now()
			for timer := range 100 {
				time.Sleep(transport.UntilTogether(time.Now(), noticeEvery))
				overdue := max(0, c.stop-time.Since(began)%c.period)
				time.Sleep(overdue)
				if timer >= 8 && (m.Behind() == string(admission.CPU) != c.wantBehind || m.Intake().Throttled != c.wantBehind) {
					t.Fatalf("%s: after %v, it is behind because of %q, and reports %+v", name, time.Since(began), m.Behind(), m.Intake())
				}
				m.sample(overdue)
			}
		})
	}
}
