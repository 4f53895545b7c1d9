package stream

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/sink"
)

// catchingUp reports whether the catalog marks rank 0 of w1 as catching up.
func (w *world) catchingUp() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	x, _ := w.catalog.View().Worker("w1")
	return x.Ranks[0].CatchingUp
}

// After a failover, a slot has caught up only when everything that its engine can replay is applied. CaughtUp is
// proposed until the log commits it.
func TestCatchUp(t *testing.T) {
	runAssigned(t, nil, func(w *world, a *fakeAssignment) {
		e := w.engine("e1", true)
		e.record(batch(store("", "abc")))
		e.record(batch(store("abc", "d"), store("", "xyz")))
		w.ingestedElsewhere(e, "abcq")
		if w.catchingUp() {
			t.Error("a registration is filling")
		}
		e.hang = true // the first replay requests time out
		a.assign(true)
		w.wait(4 * time.Second)
		w.want("abcd", 0)
		if !w.catchingUp() || len(w.caughtUp) != 0 {
			t.Errorf("catching up %v, caught up %v, while the engine has not answered", w.catchingUp(), w.caughtUp)
		}
		e.hang = false
		w.refuse = errors.New("no leader")
		w.wait(4 * time.Second)
		w.want("abcd", 4)
		if !w.catchingUp() {
			t.Error("filled without the log")
		}
		w.mu.Lock()
		w.refuse = nil
		w.mu.Unlock()
		w.wait(5 * time.Second)
		incarnation := w.incarnation("w1", 0)
		if w.catchingUp() || !slices.Equal(w.caughtUp, []uint64{incarnation}) {
			t.Errorf("catching up %v, caught up %v, the incarnation is %d", w.catchingUp(), w.caughtUp, incarnation)
		}
		w.wait(time.Minute)
		equal(t, "said", len(w.caughtUp), 1)
	})
}

// A new incarnation begins while the slot is catching up. It replays the engine's buffer, and stays marked as
// catching up until then.
func TestCatchUpContinuesInNewIncarnation(t *testing.T) {
	runAssigned(t, nil, func(w *world, a *fakeAssignment) {
		e := w.engine("e1", true)
		e.record(batch(store("", "abc")))
		w.ingestedElsewhere(e, "abcq")
		e.hang = true
		a.assign(true)
		w.wait(time.Second)
		first := w.incarnation("w1", 0)
		e.publish(batch(store("abc", "d"))) // buffered
		if err := w.commit(func(at uint64) error {
			_, err := w.catalog.NewIncarnation(at, "w1", 0, first)
			return err
		}); err != nil {
			t.Fatal(err)
		}
		w.settle()
		if !w.catchingUp() {
			t.Error("the next incarnation is whole")
		}
		e.hang = false
		w.wait(5 * time.Second)
		w.want("abcd", 4)
		if second := w.incarnation("w1", 0); w.catchingUp() || !slices.Equal(w.caughtUp, []uint64{second}) {
			t.Errorf("catching up %v, caught up %v, the incarnation is %d after %d", w.catchingUp(), w.caughtUp, second, first)
		}
	})
}

// Catching up ends after Config.CatchUpTimeout if the engine does not respond, and immediately if it has no replay
// endpoint.
func TestCatchUpTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		replay, hang, gone bool
		least, most        time.Duration
	}{
		"silent":    {replay: true, hang: true, least: 8 * time.Second, most: 12 * time.Second},
		"gone":      {replay: true, gone: true, least: 9 * time.Second, most: 11 * time.Second},
		"no replay": {most: 500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			runAssigned(t, nil, func(w *world, a *fakeAssignment) {
				e := w.engine("e1", c.replay)
				e.record(batch(store("", "abc")))
				w.ingestedElsewhere(e, "abc")
				if e.hang = c.hang; c.gone {
					e.disconnect()
				}
				begin := time.Now()
				a.assign(true)
				var took time.Duration
				for w.wait(100 * time.Millisecond); w.catchingUp() && took < time.Minute; took = time.Since(begin) {
					w.wait(100 * time.Millisecond)
				}
				if took < c.least || took > c.most {
					t.Errorf("answers were called incomplete for %v, want %v to %v", took, c.least, c.most)
				}
				equal(t, "said", len(w.caughtUp), 1)
			})
		})
	}
}

// lateWriter stops acknowledging frames while held is true.
type lateWriter struct {
	sink.Writer
	held *atomic.Bool
	last *atomic.Uint64
}

func (s lateWriter) Reach(indexer.GroupID, indexer.Slot) func() bool { return appliedAll(s) }

// appliedAll returns a predicate that becomes true once w reports the frames written so far as applied.
func appliedAll(w sink.Writer) func() bool {
	written := w.Written()
	return func() bool { return w.Applied() >= written }
}

func (s lateWriter) Applied() uint64 {
	if !s.held.Load() {
		s.last.Store(s.Writer.Applied())
	}
	return s.last.Load()
}

// A batch is acknowledged only when all owners have applied it. The acknowledged batch survives a failover that
// continues the incarnation, but a new incarnation begins without one.
func TestAcknowledged(t *testing.T) {
	var held atomic.Bool
	slow := func(_ *Config, d *Deps) {
		held.Store(false)
		make := d.NewWriter
		d.NewWriter = func() sink.Writer { return lateWriter{make(), &held, new(atomic.Uint64)} }
	}
	runWithOwners(t, []option{slow}, func(w *world, x *fakeOwners) {
		check := func(when string, want int) {
			t.Helper()
			r := w.source("w1").Ranks[0]
			if got := int(r.Acknowledged); r.HasAcknowledged != (want >= 0) || want >= 0 && got != want {
				t.Errorf("%s: acknowledged %v, %d, want %d; the latest batch is %d", when, r.HasAcknowledged, got, want, r.Sequence)
			}
		}
		e := w.engine("e1", true)
		w.register("w1", e)
		w.wait(time.Second)
		check("nothing said", -1)
		grow(e, 0, 3)
		check("three batches", 2)
		held.Store(true)
		grow(e, 3, 2)
		check("not applied", 2)
		held.Store(false)
		check("applied", 4)
		w.wait(2 * time.Second) // until the owners have the cursor
		x.move(func() {})
		check("taken over, nothing new", 4)
		e.restart(0)
		held.Store(true)
		e.publish(batch(store("", "x")))
		check("restarted, not applied", -1)
		held.Store(false)
		check("restarted", 0)
	})
}

// An engine that is gone during a failover cannot prove that it is the same run. The slot starts over after the
// timeout, so that responses do not stay partial forever.
func TestCatchUpEndsWithoutTheEngine(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		w.wait(3 * time.Second) // until the owners have the cursor
		x.move(e.disconnect)
		if !w.catchingUp() {
			t.Fatal("whole at once")
		}
		w.want("abc", 3)
		w.wait(12 * time.Second)
		if w.catchingUp() {
			t.Error("answers are called incomplete for as long as the engine is gone")
		}
		w.want("abc", 0) // the engine may have evicted them
		e.connect()
		w.wait(time.Second)
		w.want("abc", 3)
	})
}
