package admission

import (
	"testing"
	"time"
)

const origin = time.Hour

// Batches arrive every 100 ms without a queue, and the fault begins after 5 s.
func TestClocksCauseNoLastingMark(t *testing.T) {
	stepped := func(by time.Duration) func(time.Duration) time.Duration {
		return func(now time.Duration) time.Duration {
			if now >= origin+5*time.Second {
				return now + by
			}
			return now
		}
	}
	for name, clock := range map[string]func(time.Duration) time.Duration{
		"ahead":        func(now time.Duration) time.Duration { return now + 24*time.Hour },
		"behind":       func(now time.Duration) time.Duration { return now - 10*time.Minute },
		"step forward": stepped(time.Minute),
		"step back":    stepped(-time.Minute),
		"drift":        func(now time.Duration) time.Duration { return now - now/2000 },
		"absent":       func(time.Duration) time.Duration { return 0 },
		"frozen":       func(time.Duration) time.Duration { return time.Minute },
	} {
		var m Meter
		for now := origin; now < 2*origin; now += 100 * time.Millisecond {
			if m.OnBatch(now, clock(now)); m.Age(now) >= MarkFrom {
				t.Fatalf("%s: age %v after %v", name, m.Age(now), now-origin)
			}
		}
	}
}

// A step back during an idle period leaves the timestamps in order, so only its constancy reveals it.
func TestHiddenStepIsAbsorbed(t *testing.T) {
	var m Meter
	m.OnBatch(origin, origin)
	for at := time.Duration(0); at < 10*time.Second; at += 100 * time.Millisecond {
		now := origin + time.Minute + at
		if late := m.OnBatch(now, now-20*time.Second); late != (at < steadyFor) {
			t.Fatalf("late = %v at %v after the step", late, at)
		}
	}
}

func TestGrowingLagIsMeasuredAndLocated(t *testing.T) {
	for _, inEngine := range []bool{false, true} {
		var m Meter
		var now time.Duration
		for at := time.Duration(0); at <= 20*time.Second; at += 100 * time.Millisecond {
			now = origin + at
			m.OnBatch(now, 7*time.Hour+at*3/4)
			if inEngine {
				m.OnDrained(now)
			}
		}
		want := map[bool]time.Duration{false: 5 * time.Second, true: 0}[inEngine]
		if m.Age(now) != 5*time.Second || m.Lag(now) != want || m.InEngine(now) != inEngine || m.InEngine(now+steadyFor) {
			t.Errorf("in engine %v: age %v, lag %v, located in engine %v", inEngine, m.Age(now), m.Lag(now), m.InEngine(now))
		}
	}
}
