package admission

import (
	"testing"
	"time"
)

const origin = time.Hour

// faultyClocks read an engine's clock at a time of the node's. Faults begin after 5 s.
func faultyClocks() map[string]func(time.Duration) time.Duration {
	changed := func(step time.Duration, slew float64) func(time.Duration) time.Duration {
		return func(now time.Duration) time.Duration {
			if since := now - origin - 5*time.Second; since >= 0 {
				return now + step + time.Duration(slew*float64(since))
			}
			return now
		}
	}
	return map[string]func(time.Duration) time.Duration{
		"ahead":              func(now time.Duration) time.Duration { return now + 24*time.Hour },
		"behind":             func(now time.Duration) time.Duration { return now - 10*time.Minute },
		"step forward":       changed(time.Minute, 0),
		"step back":          changed(-time.Minute, 0),
		"short step back":    changed(-1500*time.Millisecond, 0),
		"slow":               changed(0, -0.1),
		"fast":               changed(0, 0.1),
		"step back and slow": changed(-1500*time.Millisecond, -0.1),
		"absent":             func(time.Duration) time.Duration { return 0 },
		"frozen":             func(time.Duration) time.Duration { return time.Minute },
	}
}

// Batches meet no queue. A step back between sparse batches leaves their timestamps in order.
func TestClocksMakeNoTrend(t *testing.T) {
	for name, clock := range faultyClocks() {
		for _, every := range []time.Duration{10 * time.Millisecond, 100 * time.Millisecond, 2 * time.Second, time.Minute} {
			var m Meter
			var trend Trend
			for now := origin; now < origin+10*time.Minute; now += every {
				if !m.OnBatch(now, clock(now)) {
					trend = Trend{}
					continue
				}
				if trend.OnBatch(now, m.Age()); trend.Backlog() {
					t.Fatalf("%s, a batch every %v: a backlog of %v after %v", name, every, m.Age(), now-origin)
				}
				if trend.Steady(now) {
					m.OnDrained(now)
					trend = Trend{}
				}
			}
		}
	}
}

func TestPingCorrectsTheClock(t *testing.T) {
	var m Meter
	m.OnBatch(origin, origin)
	now := origin + time.Minute
	if !m.OnBatch(now, now-20*time.Second) {
		t.Error("a step back raises no suspicion")
	}
	m.OnDrained(now)
	for range 100 {
		now += 100 * time.Millisecond
		if m.OnBatch(now, now-20*time.Second) {
			t.Fatalf("an age of %v after the ping", m.Age())
		}
	}
	if sent, ok := m.Sent(now - 20*time.Second); !ok || now-sent > 100*time.Millisecond {
		t.Errorf("the latest batch seems %v old", now-sent)
	}
}

func TestGrowingLagIsMeasured(t *testing.T) {
	var m Meter
	var trend Trend
	var now time.Duration
	for at := time.Duration(0); at <= 20*time.Second; at += 100 * time.Millisecond {
		now = origin + at
		if m.OnBatch(now, 7*time.Hour+at*3/4) {
			trend.OnBatch(now, m.Age())
		}
		if m.Age() >= MarkFrom && (!trend.Backlog() || trend.Steady(now)) {
			t.Fatalf("an age of %v is taken for a clock's offset", m.Age())
		}
	}
	if m.Age() != 5*time.Second || m.Lag(now) != 5*time.Second {
		t.Errorf("age %v, lag %v", m.Age(), m.Lag(now))
	}
}

func TestBacklogInBatches(t *testing.T) {
	var m Meter
	if _, ok := m.BacklogReaches(1); ok {
		t.Error("a stream without batches has an estimate")
	}
	const spacing = 10 * time.Millisecond
	now := time.Hour
	for i := range 200 {
		now += spacing
		if i == 190 {
			now += time.Minute // the engine was idle
		}
		m.OnBatch(now, now)
	}
	if at, ok := m.BacklogReaches(1000); !ok || at != now+1000*spacing {
		t.Errorf("1000 batches are unread after %v (%t), want %v", at-now, ok, 1000*spacing)
	}
}
