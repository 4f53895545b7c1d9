package link

import (
	"testing"
	"time"
)

// Every message that is queued on a slow link reveals the same gap.
func TestSlowLinkResendsAGapOnce(t *testing.T) {
	cfg := machineConfig()
	cfg.Window = cfg.Retention
	w := newWorld(&exhaustive{}, cfg)
	w.settleDown()
	w.toA, w.toB = nil, nil
	for range 20 {
		w.send()
	}
	w.toB = w.toB[5:]
	for len(w.toB) > 0 {
		w.now += cfg.Heartbeat
		w.take(true, 0, false)
		w.take(false, 0, false)
	}
	if w.failed != nil || w.a.count.resent != 5 || w.delivered != len(w.sent[w.current]) {
		t.Errorf("%d frames were resent for 5 lost ones, and %d delivered: %v", w.a.count.resent, w.delivered, w.failed)
	}
}

func TestTransitNeedsNoCommonClock(t *testing.T) {
	var x transit
	want := func(when string, delay time.Duration) {
		if got := time.Duration(x.delay.Load()); (got - delay).Abs() > 5*time.Millisecond {
			t.Errorf("%s: delay %v, want %v", when, got, delay)
		}
	}
	now, stamp := time.Second, 5*time.Hour
	for range 10_000 {
		now, stamp = now+time.Second, stamp+time.Second-500*time.Microsecond
		x.note(now, 1, stamp)
	}
	want("with drift", 0)
	x.note(now+3*time.Second, 1, stamp+time.Second)
	want("with a queue", 2*time.Second)
	x.note(now+4*time.Second, 2, time.Second)
	want("after a restart", 0)
}
