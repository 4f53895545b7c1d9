package fanout

import (
	"testing"
	"time"
)

func TestResyncsRestOnlyAfterALateWakeUp(t *testing.T) {
	for late, want := range map[time.Duration]time.Duration{0: 0, timerSlack: 0, 3 * time.Millisecond: 16 * time.Millisecond, time.Hour: maxRest} {
		var p pacer
		now := time.Now()
		if delay, check := p.count(now, checkBytes); delay > 0 || !check {
			t.Fatalf("at first: a delay of %v, check %t", delay, check)
		}
		p.woke(now.Add(-late), now)
		if delay, check := p.count(now, 1); max(delay, 0) != want || check {
			t.Errorf("%v late: a delay of %v, want %v; check %t", late, delay, want, check)
		}
	}
}
