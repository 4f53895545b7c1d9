package ingest

import (
	"testing"
	"time"
)

func wantLosses(w *world, losses uint64) {
	w.t.Helper()
	w.wait(10 * time.Second)
	rank := w.source("w1").Ranks[0]
	equal(w.t, "losses", rank.Counters.Degraded, losses)
	equal(w.t, "reported as cleared", !rank.LastCleared.IsZero(), losses > 0)
}

func TestFailoverThatClearsAWorkerIsALoss(t *testing.T) {
	for _, c := range []struct {
		replay        bool
		first, losses uint64
	}{{false, 70, 1}, {true, 70, 1}, {true, 0, 0}} {
		runAssigned(t, nil, func(w *world, a *assigned) {
			e := w.engine("e1", c.replay)
			e.next = c.first
			e.record(batch(store("", "abc")))
			w.elsewhere(e, "abc")
			a.give(true)
			w.wait(time.Second)
			e.publish(batch(store("", "xy")))
			wantLosses(w, c.losses)
		})
	}
}

func TestReconnectionWithoutReplayIsALoss(t *testing.T) {
	for _, c := range []struct{ next, losses uint64 }{{5, 1}, {0, 0}} {
		run(t, nil, func(w *world) {
			e := w.engine("e1", false)
			w.register("w1", e)
			e.publish(batch(store("", "abc")))
			e.disconnect()
			e.next = c.next
			e.connect()
			e.publish(batch(store("", "xy")))
			wantLosses(w, c.losses)
		})
	}
}
