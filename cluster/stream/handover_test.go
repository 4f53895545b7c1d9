package stream

import (
	"context"
	"testing"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// handoverLog simulates the Raft log and the other node for the source of w1.
type handoverLog struct {
	*fakeOwners
	last state.AdvanceHandover // the latest proposed step
	loss state.Loss            // of the latest proposed release
}

// runHandover starts with an engine without replay that has published "abc" as batch 0.
func runHandover(t *testing.T, test func(w *world, h *handoverLog, e *mockEngine)) {
	runHandoverWith(t, false, test)
}

func runHandoverWith(t *testing.T, replay bool, test func(w *world, h *handoverLog, e *mockEngine)) {
	runHandovers(t, func(w *world, h *handoverLog) {
		e := w.engine("e1", replay)
		w.register("w1", e)
		e.publish(batch(store("", "abc")))
		test(w, h, e)
	})
}

// runHandovers starts without a worker.
func runHandovers(t *testing.T, test func(w *world, h *handoverLog), opts ...option) {
	h := &handoverLog{}
	propose := func(_ *Config, d *Deps) { d.Log = handoverCommands{d.Log, h} }
	runWithOwners(t, append(opts, propose), func(w *world, x *fakeOwners) {
		h.fakeOwners = x
		test(w, h)
	})
}

// handoverCommands records the proposed steps of handovers, and commits all other commands.
type handoverCommands struct {
	Log
	h *handoverLog
}

func (c handoverCommands) AdvanceHandover(step state.AdvanceHandover, done func(error)) {
	h := c.h
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	h.last = step
	if step.Step == state.HandoverRelease {
		h.loss = step.Loss
	}
	done(nil)
}

// commit applies a step, or ends the handover for step 0, and returns what the node proposes next.
func (h *handoverLog) commit(incoming bool, step state.HandoverStep, at state.Position) state.AdvanceHandover {
	h.apply(incoming, step, at)
	return h.proposed()
}

func (h *handoverLog) apply(incoming bool, step state.HandoverStep, at state.Position) {
	w := h.w
	w.mu.Lock()
	defer w.mu.Unlock()
	w.at++
	if h.last = (state.AdvanceHandover{}); step == state.HandoverRelease {
		w.epoch, w.away = w.at, !incoming
	}
	w.handover = Handover{}
	if step != 0 && (incoming || !w.away) {
		w.handover = Handover{state.Handover{ID: 1, Step: step, Position: at, Loss: h.loss}, w.catalog.View().Sources()[0], w.epoch, incoming}
	}
	w.follow()
}

func (h *handoverLog) proposed() state.AdvanceHandover {
	h.w.wait(2 * time.Second)
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	return h.last
}

func TestHandoverWaitsForTheOverlapAndResumesWhenCancelled(t *testing.T) {
	runHandover(t, func(w *world, h *handoverLog, e *mockEngine) {
		equal(t, "before the successor subscribes", h.commit(false, state.HandoverOffer, state.Position{}).Step, 0)
		equal(t, "while only the successor has batch 1", h.commit(false, state.HandoverSubscribed, state.Position{Set: true, Sequence: 1}).Step, 0)
		second := batch(store("abc", "d"))
		e.publish(second)
		release := h.proposed()
		equal(t, "step", release.Step, state.HandoverRelease)
		equal(t, "position", release.Position, state.Position{Set: true, Sequence: 1, Digest: xxh3.Hash(second)})
		e.publish(batch(store("abcd", "e")))
		w.settle()
		w.want("abcde", 4)
		h.commit(false, 0, state.Position{})
		w.want("abcde", 5)
		equal(t, "new incarnations", w.renewals, 0)
	})
}

func TestSuccessorForgetsAHandoverThatIsCanceledDuringItsRound(t *testing.T) {
	runHandover(t, func(w *world, h *handoverLog, _ *mockEngine) {
		queued := func() (n int) {
			for _, l := range w.m.loops {
				err := l.runAndWait(context.Background(), func() error {
					n += len(l.rounds.running) + len(l.rounds.waiting)
					return nil
				})
				if err != nil {
					t.Fatal(err)
				}
			}
			return n
		}
		h.commit(false, state.HandoverRelease, h.commit(false, state.HandoverSubscribed, state.Position{}).Position)
		h.apply(true, state.HandoverOffer, state.Position{})
		for range 5 * time.Second / pollEvery {
			if w.wait(pollEvery); queued() > 0 {
				break
			}
		}
		w.wait(pollEvery)
		equal(t, "handovers in rounds", queued(), 1)
		h.commit(true, 0, state.Position{})
		equal(t, "handovers in rounds after the cancellation", queued(), 0)
	})
}

func TestHandoverContinuesOnlyTheSameRun(t *testing.T) {
	second, other := batch(store("abc", "d")), batch(store("", "x"))
	for name, c := range map[string]struct {
		before, after func(e *mockEngine) // run before and after the release
		want          int                 // score of "abcd", which consists of batches 0 and 1
	}{
		"silent":       {want: 4},
		"overlap":      {before: func(e *mockEngine) { e.send(0, other); e.send(1, second) }, want: 4},
		"adjacent":     {before: func(e *mockEngine) { e.publish(batch(remove("abcd"))) }, want: 3},
		"lagging":      {before: func(e *mockEngine) { e.send(0, other) }, after: func(e *mockEngine) { e.send(1, second) }, want: 4},
		"gap":          {before: func(e *mockEngine) { e.send(3, other) }},
		"other batch":  {before: func(e *mockEngine) { e.send(1, other) }},
		"went back":    {before: func(e *mockEngine) { e.send(2, other); e.send(0, other) }},
		"reconnection": {before: func(e *mockEngine) { e.restart(2); e.publish(other) }},
	} {
		t.Run(name, func(t *testing.T) {
			runHandover(t, func(w *world, h *handoverLog, e *mockEngine) {
				e.publish(second)
				at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
				h.commit(false, state.HandoverRelease, at)
				equal(t, "step of the successor", h.commit(true, state.HandoverOffer, state.Position{}).Step, state.HandoverSubscribed)
				if c.before != nil {
					c.before(e)
				}
				h.commit(true, state.HandoverRelease, at)
				if c.after != nil {
					c.after(e)
				}
				equal(t, "last step", h.proposed().Step, state.HandoverFinish)
				w.want("abcd", c.want)
				equal(t, "incarnation continues", w.renewals == 0, c.want > 0)
			})
		})
	}
}

// The successor may have buffered a restart that the outgoing node has already handled. Clearing
// the worker for it again would lower its scores without a mark.
func TestHandoverIgnoresARestartBeforeTheRelease(t *testing.T) {
	first, second, old := batch(store("", "abc")), batch(store("abc", "d")), batch(store("", "x"))
	for name, c := range map[string]struct {
		replay        bool
		before, after func(e *mockEngine) // run before and after the release
	}{
		"in place":     {before: func(e *mockEngine) { e.send(7, old); e.send(0, first); e.send(1, second) }},
		"first lost":   {before: func(e *mockEngine) { e.send(7, old); e.send(1, second) }},
		"reconnection": {before: func(e *mockEngine) { e.disconnect(); e.connect(); e.send(1, second) }},
		"lagging": {
			replay: true, before: func(e *mockEngine) { e.send(7, old); e.send(0, first) }, after: func(e *mockEngine) { e.send(1, second) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			runHandoverWith(t, c.replay, func(w *world, h *handoverLog, e *mockEngine) {
				e.publish(second)
				at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
				h.commit(false, state.HandoverRelease, at)
				h.commit(true, state.HandoverOffer, state.Position{})
				c.before(e)
				h.commit(true, state.HandoverRelease, at)
				if c.after != nil {
					c.after(e)
				}
				e.publish(batch(store("abcd", "e")))
				equal(t, "last step", h.proposed().Step, state.HandoverFinish)
				w.want("abcde", 5)
				equal(t, "new incarnations", w.renewals, 0)
			})
		})
	}
}

// An outgoing node that has lost its engine releases no position, so only the replay tells when a restart came.
func TestHandoverWithoutOverlapAfterARestart(t *testing.T) {
	for _, beforeRelease := range []bool{true, false} {
		runHandoverWith(t, true, func(w *world, h *handoverLog, e *mockEngine) {
			first, second := batch(store("", "abc")), batch(store("abc", "d"))
			e.publish(second)
			h.commit(false, state.HandoverSubscribed, state.Position{})
			h.commit(false, state.HandoverRelease, state.Position{})
			h.commit(true, state.HandoverOffer, state.Position{})
			e.send(7, batch(store("", "old")))
			if beforeRelease {
				e.send(0, first)
				e.send(1, second)
			} else {
				e.next, e.buffer = 0, nil
				e.publish(batch(store("", "x")))
			}
			h.commit(true, state.HandoverRelease, state.Position{})
			if beforeRelease {
				w.want("abcd", 4)
				equal(t, "new incarnations", w.renewals, 0)
			} else {
				w.want("abcd", 0, "x", 1)
			}
		})
	}
}

func TestHandoverWithReplayDetectsARestartAfterTheRelease(t *testing.T) {
	runHandoverWith(t, true, func(w *world, h *handoverLog, e *mockEngine) {
		at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
		h.commit(false, state.HandoverRelease, at)
		h.commit(true, state.HandoverOffer, state.Position{})
		e.publish(batch(store("abc", "d")))
		e.next, e.buffer = 0, nil
		e.publish(batch(store("", "x")))
		h.commit(true, state.HandoverRelease, at)
		w.want("abcd", 0)
		w.want("x", 1)
	})
}

// The successor has adopted the blocks, and waits for the released batch. It has no cursor yet.
func TestHandoverSurvivesADisconnectionWhileTheSuccessorLags(t *testing.T) {
	for name, c := range map[string]struct {
		replay, restart bool
		want            int
	}{
		"the same run": {replay: true, want: 4},
		"another run":  {replay: true, restart: true},
		"no replay":    {},
	} {
		t.Run(name, func(t *testing.T) {
			runHandoverWith(t, c.replay, func(w *world, h *handoverLog, e *mockEngine) {
				e.publish(batch(store("abc", "d")))
				at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
				h.commit(false, state.HandoverRelease, at)
				h.commit(true, state.HandoverOffer, state.Position{})
				e.send(0, batch(store("", "abc")))
				h.apply(true, state.HandoverRelease, at)
				w.wait(50 * time.Millisecond)
				e.disconnect()
				equal(t, "last step", h.proposed().Step, state.HandoverFinish)
				if c.restart {
					e.next, e.buffer = 0, nil
					e.record(batch(store("", "x")))
					e.record(batch(store("x", "y")))
				}
				e.connect()
				w.settle()
				w.want("abcd", c.want)
				equal(t, "incarnation continues", w.renewals == 0, c.want > 0)
			})
		})
	}
}

// A slot that started over during a handover would score too low without a mark.
func TestFailedAdoptionForcesAFailover(t *testing.T) {
	runHandover(t, func(w *world, h *handoverLog, _ *mockEngine) {
		at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
		h.commit(false, state.HandoverRelease, at)
		h.commit(true, state.HandoverOffer, state.Position{})
		h.fail = errUnsound
		equal(t, "step", h.commit(true, state.HandoverRelease, at).Step, state.HandoverForce)
		equal(t, "new incarnations", w.renewals, 0)
	})
}
