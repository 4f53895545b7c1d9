package link

import (
	"testing"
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
