package stream

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

func wantWarning(w *world, text string, want bool) {
	w.t.Helper()
	got := w.source("w1").Ranks[0].Warnings
	if slices.ContainsFunc(got, func(s string) bool { return strings.Contains(s, text) }) != want {
		w.t.Errorf("warnings are %q; want one with %q: %t", got, text, want)
	}
}

// registerSilent registers w1 after its first batch, with a replay endpoint that hangs. It waits until the
// replay has failed.
func registerSilent(w *world) *mockEngine {
	e := w.engine("e1", true)
	e.hang = true
	e.record(batch(store("", "abc")))
	w.register("w1", e)
	w.wait(12 * time.Second)
	return e
}

func TestHandoverKeepsAWorkerWithASilentReplay(t *testing.T) {
	runHandovers(t, func(w *world, h *handoverLog) {
		e := registerSilent(w)
		e.publish(batch(store("", "xy"), store("abc", "d"))) // "d" is an orphan
		w.wait(2 * time.Second)
		for _, block := range []string{"p", "q"} {
			h.handOver()
			e.publish(batch(store("", block)))
			w.want("xy", 2, block, 1)
			wantWarning(w, "does not answer", true)
		}
		equal(t, "new incarnations", w.renewals, 0)
		wantLosses(w, 0)

		e.hang = false
		w.wait(90 * time.Second)
		w.want("abcd", 4, "xy", 2, "q", 1)
		wantWarning(w, "does not answer", false)
		wantLosses(w, 0)
	})
}

// The handover ends while the engine is disconnected, so the successor starts its stream without the handover's state.
func TestSuccessorReplaysOlderBatchesAfterADisconnection(t *testing.T) {
	for name, connected := range map[string]time.Duration{
		"during the adoption": 10 * time.Millisecond,
		"after the adoption":  50 * time.Millisecond,
	} {
		t.Run(name, func(t *testing.T) {
			runHandovers(t, func(w *world, h *handoverLog) {
				e := registerSilent(w)
				first := batch(store("", "xy"))
				e.publish(first)
				e.publish(batch(store("xy", "z")))
				at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
				h.commit(false, state.HandoverRelease, at)
				h.commit(true, state.HandoverOffer, state.Position{})
				e.send(1, first)
				h.apply(true, state.HandoverRelease, at)
				w.wait(connected)
				e.disconnect()
				equal(t, "last step", h.proposed().Step, state.HandoverFinish)
				h.commit(true, 0, state.Position{})
				e.hang = false
				e.connect()
				w.wait(90 * time.Second)
				w.want("abc", 3, "xyz", 3)
				wantLosses(w, 0)
			})
		})
	}
}

// Orphans return through a replay, so the outgoing node checks the endpoint before it relies on one.
func TestHandoverNoticesThatAReplayFellSilent(t *testing.T) {
	runHandoverWith(t, true, func(w *world, h *handoverLog, e *mockEngine) {
		e.hang = true
		e.publish(batch(store("xy", "z")))
		h.commit(false, state.HandoverOffer, state.Position{})
		h.handOver()
		w.wait(15 * time.Second)
		w.want("abc", 3)
		equal(t, "new incarnations", w.renewals, 0)
	})
}

func TestSuccessorDoesNotWaitForASilentReplay(t *testing.T) {
	runHandovers(t, func(w *world, h *handoverLog) {
		e := registerSilent(w)
		at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
		h.commit(false, state.HandoverRelease, at)
		h.commit(true, state.HandoverOffer, state.Position{})
		h.commit(true, state.HandoverRelease, at)
		e.publish(batch(store("", "xy")))
		w.want("xy", 2)
	})
}

// Once a replay endpoint is known to be silent, the worker scores exactly like one without an endpoint.
func TestSilentReplayIsNoWorseThanNone(t *testing.T) {
	run(t, nil, func(w *world) {
		engines := []*mockEngine{registerSilent(w), w.engine("e2", false)}
		engines[1].next = 1
		w.register("w2", engines[1])
		for round := range 12 {
			for _, e := range engines {
				switch round % 4 {
				case 1:
					e.record(batch())
				case 3:
					e.disconnect()
					e.connect()
				}
				e.publish(batch(store("", letters(26)[round:round+1])))
			}
			for _, wait := range []time.Duration{time.Second, 2 * time.Minute} {
				w.wait(wait)
				for _, block := range strings.Split(letters(round+1), "") {
					equal(t, fmt.Sprintf("round %d, score of %s", round, block), w.score(block), w.score(block, "w2"))
				}
			}
		}
		wantWarning(w, "does not answer", true)
	})
}

func TestSilentReplayIsRetriedWithGrowingDelays(t *testing.T) {
	run(t, nil, func(w *world) {
		e := registerSilent(w)
		var requestTimes []time.Time
		e.onRequest = func(uint64) { requestTimes = append(requestTimes, time.Now()) }
		for range 600 {
			e.publish(batch(store("", "xy")))
			w.wait(time.Second)
		}
		if n := len(requestTimes); n < 10 || n > 20 {
			t.Fatalf("%d requests in ten minutes", n)
		}
		if first, last := requestTimes[1].Sub(requestTimes[0]), requestTimes[9].Sub(requestTimes[8]); first > 15*time.Second || last < 45*time.Second {
			t.Errorf("the delay grew from %v to %v", first, last)
		}
	})
}

func TestOversizedFirstBatchIsSkipped(t *testing.T) {
	for _, busy := range []bool{true, false} {
		var net *transporttest.Network
		run(t, []option{func(c *Config, d *Deps) {
			net = transporttest.NewNetwork(transporttest.NetworkConfig{})
			c.MaxMessage, d.Network = 1000, net
		}}, func(w *world) {
			e := w.fakeEngine(net)
			e.publish(batch(store("", strings.Repeat("z", 200))))
			e.publish(batch(store("", "xy")))
			w.registerFakeEngine()
			for i := range 10 {
				w.wait(30 * time.Second)
				if busy {
					e.publish(batch(store("", letters(26)[i:i+1])))
					w.settle()
					w.want("a", 1)
				}
				w.want("xy", 2)
			}
			wantWarning(w, "exceeds --max-message (1000 bytes)", true)
			wantWarning(w, "does not answer", false)
			wantLosses(w, 1)
			if n := w.source("w1").Counters; n.Replays-n.Probes != 2 || !busy && n.Probes > 20 { // one per 20 s, with jitter
				t.Errorf("%d requests, %d of them probes", n.Replays, n.Probes)
			}
		})
	}
}

// Each replay request skips one more oversized batch. The blocks of live batches count in the meantime.
func TestManyOversizedBatchesClearOnce(t *testing.T) {
	var net *transporttest.Network
	run(t, []option{func(c *Config, d *Deps) {
		net = transporttest.NewNetwork(transporttest.NetworkConfig{})
		c.MaxMessage, d.Network = 1000, net
	}}, func(w *world) {
		e := w.fakeEngine(net)
		for range 9 {
			e.publish(batch(store("", strings.Repeat("z", 200))))
			e.publish(batch(store("", "xy")))
		}
		w.registerFakeEngine()
		w.wait(500 * time.Millisecond)
		e.publish(batch(store("", "ab")))
		w.wait(2 * time.Second)
		for range 20 {
			w.wait(time.Second)
			w.want("ab", 2, "xy", 0)
		}
		w.wait(5 * time.Minute)
		w.want("ab", 2, "xy", 2)
		equal(t, "refills", w.source("w1").Counters.Refills, 1)
	})
}

// A publisher with heartbeats drops the connection to a stopped node, and its queue with it. The
// engine may stay idle afterwards, so the report cannot wait for its next batch.
func TestClearIsReportedBeforeTheNextBatch(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "abc")))
		e.disconnect()
		e.publish(batch(store("abc", "d")))
		e.connect()
		w.wait(time.Minute)
		w.want("abc", 0)
		equal(t, "reported", w.source("w1").Ranks[0].LastCleared.IsZero(), false)
	})
}

func TestFailedRefillIsALoss(t *testing.T) {
	run(t, nil, func(w *world) {
		e := registerSilent(w)
		e.publish(batch(store("", "xy")))
		responses := 2 // enough for the check, which makes two requests
		e.onRequest = func(uint64) { e.hang = responses <= 0; responses-- }
		w.wait(2 * time.Minute)
		w.want("xy", 0)
		wantLosses(w, 1)
	})
}

func TestOverflowBehindASilentReplayIsALoss(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.BufferBatches = 4 }}, func(w *world) {
		e := w.engine("e1", true)
		e.hang = true
		w.register("w1", e)
		grow(e, 0, 6)
		w.wait(12 * time.Second)
		wantLosses(w, 1)
	})
}
