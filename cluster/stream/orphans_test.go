package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// A handover keeps a worker's blocks with any replay buffer, and its orphans if the buffer is long enough.
func TestHandoverWithOrphans(t *testing.T) {
	for name, c := range map[string]struct {
		buffer, later int  // batches that the engine can replay, and those after the orphan's
		probing       bool // a probe is open when the handover begins
		orphanKept    bool
	}{
		"the orphan has left the buffer":     {buffer: 12, later: 20},
		"it leaves during the handover":      {buffer: 12, later: 10},
		"it has left, and a probe is open":   {buffer: 12, later: 20, probing: true},
		"the buffer is as long as the reach": {buffer: orphanReach, later: 250, orphanKept: true},
		"it is long, and a probe is open":    {buffer: 10_000, later: 20, probing: true, orphanKept: true},
	} {
		t.Run(name, func(t *testing.T) {
			runHandoverWith(t, true, func(w *world, h *handoverLog, e *mockEngine) {
				e.size = c.buffer
				publish := func(batches int) {
					for range batches {
						e.publish(batch(store("", "q")))
						w.settle()
					}
				}
				publish(orphanReach)
				e.publish(batch(store("xy", "z")))
				publish(c.later)
				if c.probing {
					awaitSlowProbe(w, e)
				}
				at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
				h.commit(false, state.HandoverRelease, at)
				h.commit(true, state.HandoverOffer, state.Position{})
				publish(2)
				h.commit(true, state.HandoverRelease, at)
				equal(t, "new incarnations", w.renewals, 0)
				e.publish(batch(store("", "xy")))
				depth := 2
				if c.orphanKept {
					depth = 3
				}
				w.want("abc", 3, "xyz", depth)
			})
		})
	}
}

// awaitSlowProbe returns while the engine delays its response to a probe.
func awaitSlowProbe(w *world, e *mockEngine) {
	probed := false
	e.latency = 500 * time.Millisecond
	e.onRequest = func(uint64) { probed = true }
	for range 100 {
		if w.wait(100 * time.Millisecond); probed {
			return
		}
	}
	w.t.Fatal("the idle stream was not probed")
}
