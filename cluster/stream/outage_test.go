package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// readLate lets time pass while the loop ticks on time, but has old input in its sockets.
func (w *world) readLate(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); w.wait(100 * time.Millisecond) {
		w.m.cfg.Admission.Observe(admission.Sample{Unread: true})
	}
}

func (w *world) wantRankError(want string) {
	w.t.Helper()
	equal(w.t, "error", w.source("w1").Ranks[0].LastError, want)
}

const publisherGone = "the publisher at tcp://e1:5557 is gone"

func TestOverloadedNodeDeclaresNoEngineDead(t *testing.T) {
	for name, then := range map[string]func(*world){
		"the overload ends": func(w *world) { w.wait(31 * time.Second) },
		"it lasts":          func(w *world) { w.readLate(41 * time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			runCondition(t, 0, func(w *world, after func(time.Duration, catalog.Condition)) {
				e := w.engine("e1", true)
				w.register("w1", e)
				grow(e, 0, 3)
				w.readLate(time.Second)
				e.disconnect()
				w.readLate(50 * time.Second)
				w.wantRankError("")
				after(0, catalog.Disconnected)

				then(w)
				w.wantRankError(publisherGone)
				after(0, catalog.Dead)
			})
		})
	}
}

func TestOverloadHidesNoEngineThatWasAlreadyGone(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		e.disconnect()
		w.readLate(10 * time.Second)
		w.wantRankError(publisherGone)
	})
}

func TestOverloadDuringFailoverClearsNoWorker(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		w.wait(3 * time.Second) // until the owners have the cursor
		x.move(e.disconnect)
		w.readLate(50 * time.Second)
		w.wantRankError("")
		e.connect()
		w.wait(time.Second)
		equal(t, "new incarnations", w.renewals, 0)
		w.want("abc", 3)
	})
}

func TestOverloadDuringReplayClearsNoWorker(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		e.disconnect()
		e.latency = 30 * time.Second
		e.connect()
		w.readLate(40 * time.Second)
		equal(t, "new incarnations", w.renewals, 0)
		w.want("abc", 3)
	})
}
