package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

func wantLosses(w *world, losses uint64) {
	w.t.Helper()
	w.wait(10 * time.Second)
	rank := w.source("w1").Ranks[0]
	equal(w.t, "losses", rank.Counters.Degraded, losses)
	equal(w.t, "reported as cleared", !rank.LastCleared.IsZero(), losses > 0)
	marked := 0
	if w.doubts()&catalog.DoubtEventsLost != 0 {
		marked++
	}
	equal(w.t, "ranks that responses report", uint64(marked), min(losses, 1))
}

func TestFailoverThatClearsAWorkerIsALoss(t *testing.T) {
	for _, c := range []struct {
		replay        bool
		first, losses uint64
	}{{false, 70, 1}, {true, 70, 1}, {true, 0, 0}} {
		runAssigned(t, nil, func(w *world, a *fakeAssignment) {
			e := w.engine("e1", c.replay)
			e.next = c.first
			e.record(batch(store("", "abc")))
			w.ingestedElsewhere(e, "abc")
			a.assign(true)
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
			equal(t, "clears", w.source("w1").Ranks[0].Counters.Clears[ingest.CauseUnproved], 1)
		})
	}
}

// A node is assigned its own stream again when all replicas of a partition are lost.
func TestReassignmentToTheSameNodeIsALoss(t *testing.T) {
	runHandover(t, func(w *world, h *handoverLog, e *mockEngine) {
		w.settle()
		h.assign(true)
		w.wait(time.Second)
		e.publish(batch(store("", "xy")))
		wantLosses(w, 1)
		w.want("abc", 0)
	})
}

// handOver moves the stream of w1 to a successor that shares no memory with the outgoing source.
func (h *handoverLog) handOver() {
	at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
	h.commit(false, state.HandoverRelease, at)
	h.commit(true, state.HandoverOffer, state.Position{})
	equal(h.w.t, "last step", h.commit(true, state.HandoverRelease, at).Step, state.HandoverFinish)
	h.commit(true, 0, state.Position{})
}

func TestHandoverKeepsTheReportOfALoss(t *testing.T) {
	runHandover(t, func(w *world, h *handoverLog, e *mockEngine) {
		h.handOver()
		e.publish(batch(store("abc", "d")))
		wantLosses(w, 0)
		e.next += 3
		e.publish(batch(store("", "xy")))
		wantLosses(w, 1)
		cleared := w.source("w1").Ranks[0].LastCleared
		w.wait(time.Minute)
		h.handOver()
		h.handOver()
		// Each handover spends 4 s between the proposal and the successor's view.
		if shift := w.source("w1").Ranks[0].LastCleared.Sub(cleared); shift < 0 || shift > 15*time.Second {
			t.Errorf("the time of the loss moved by %s", shift)
		}
		_, ranks := w.m.Totals()
		equal(t, "losses of all nodes", ranks.Degraded, 1)
	})
}

func TestLossOfAnIdleWorkerIsReportedAfterAHandover(t *testing.T) {
	for _, c := range []struct{ next, losses uint64 }{{1, 1}, {0, 0}} {
		runHandover(t, func(w *world, h *handoverLog, e *mockEngine) {
			w.settle()
			h.assign(true)
			w.wait(time.Second)
			cleared := w.source("w1").Ranks[0].LastCleared
			w.wait(time.Minute)
			h.handOver()
			if shift := w.source("w1").Ranks[0].LastCleared.Sub(cleared); cleared.IsZero() || shift < 0 || shift > 15*time.Second {
				t.Errorf("the clear at %v moved by %s", cleared, shift)
			}
			e.next = c.next
			e.publish(batch(store("", "xy")))
			wantLosses(w, c.losses)
		})
	}
}
