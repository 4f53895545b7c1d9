package stream

import (
	"testing"
	"testing/synctest"
	"time"
)

// Building the translator of a large worker takes seconds, so it must need no time on the loop.
func TestInheritDelaysNoOtherStream(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		w.wait(2 * time.Second) // until the owners have the cursor
		x.assign(false)
		w.settle()
		x.assign(true)
		synctest.Wait() // the adoption has begun, and the owners respond after w.delay
		busy := make(chan struct{})
		w.m.loops[0].tl.Post(func() { <-busy })
		w.wait(2 * w.delay)
		built := 0
		for h := range w.m.heirs.untaken.Range {
			built += h.(*heir).kept
		}
		close(busy)
		equal(t, "blocks inherited while the loop was busy", built, 5)
		equal(t, "blocks of the slot", w.source("w1").Ranks[0].Translator.Mapped, 5)
		equal(t, "incarnations", w.renewals, 0)
	})
}
