package stream

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// replicaLag has the frames that the replicas have not applied.
type replicaLag struct {
	mu     sync.Mutex
	active bool
	writes []func() error
}

// set begins or ends the lag.
func (l *replicaLag) set(t *testing.T, active bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.active = active
	for _, write := range l.writes {
		if err := write(); err != nil {
			t.Error(err)
		}
	}
	l.writes = nil
}

type laggingWriter struct {
	sink.Writer
	lag *replicaLag
}

func (w laggingWriter) Write(f indexer.Frame) error {
	w.lag.mu.Lock()
	defer w.lag.mu.Unlock()
	if !w.lag.active {
		return w.Writer.Write(f)
	}
	f = slices.Clone(f)
	w.lag.writes = append(w.lag.writes, func() error { return w.Writer.Write(f) })
	return nil
}

func (w laggingWriter) Reach(g indexer.GroupID, s indexer.Slot) func() bool {
	return func() bool {
		w.lag.mu.Lock()
		defer w.lag.mu.Unlock()
		return len(w.lag.writes) == 0 && w.Writer.Reach(g, s)()
	}
}

var firstKey, secondKey = weights{"sql", "key1", 0}, weights{"sql", "key2", 0}

// duringDiscard runs test while the replicas lag, so that the blocks abcd and xy of firstKey, and mn of secondKey, wait
// for their salvage. catchUp ends the lag.
func duringDiscard(t *testing.T, test func(w *world, x *fakeOwners, e *mockEngine, catchUp func())) {
	var lag replicaLag
	lagging := func(_ *Config, d *Deps) {
		inner := d.NewWriter
		d.NewWriter = func() sink.Writer { return laggingWriter{inner(), &lag} }
	}
	runWithOwners(t, []option{lagging}, func(w *world, x *fakeOwners) {
		withHealer(w, func(w *world, _ func(Prompt)) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(firstKey.store("", "abcd"), firstKey.store("", "xy")))
			w.wantDoubts("before the second key", 0)
			lag.set(t, true)
			e.publish(batch(secondKey.store("", "mn"), secondKey.store("", "ab")))
			w.wait(250 * time.Millisecond)
			equal(t, "doubts while the blocks wait", w.doubts(), catalog.DoubtAdapterReloaded|catalog.DoubtAdapterUnproved)
			test(w, x, e, func() { lag.set(t, false) })
		})
	})
}

func TestSalvageWaitsForTheReplicas(t *testing.T) {
	duringDiscard(t, func(w *world, _ *fakeOwners, e *mockEngine, catchUp func()) {
		catchUp()
		w.wantDoubts("after the salvage", catalog.DoubtAdapterReloaded)
		w.wantUnder("sql", map[string]int{"abcd": 2, "xy": 0, "mn": 0})
		e.publish(batch(secondKey.store("mn", "o")))
		w.wantUnder("sql", map[string]int{"mno": 3})
	})
}

func TestDiscardDoesNotWaitLongForTheReplicas(t *testing.T) {
	duringDiscard(t, func(w *world, _ *fakeOwners, _ *mockEngine, catchUp func()) {
		w.wait(time.Second)
		w.wantDoubts("while the replicas lag", catalog.DoubtAdapterReloaded)
		catchUp()
	})
}

func TestSecondSignKeepsTheSalvage(t *testing.T) {
	duringDiscard(t, func(w *world, _ *fakeOwners, e *mockEngine, catchUp func()) {
		e.publish(batch(secondKey.store("", "xq")))
		w.wait(0)
		catchUp()
		w.wantDoubts("after the salvage", catalog.DoubtAdapterReloaded)
		e.publish(batch(firstKey.store("abcd", "e"), firstKey.store("xy", "z")))
		w.wantUnder("sql", map[string]int{"abcde": 5, "xyz": 3})
	})
}

func TestDiscardSparesBlocksThatAreStoredAfterAClear(t *testing.T) {
	duringDiscard(t, func(w *world, _ *fakeOwners, e *mockEngine, catchUp func()) {
		catchUp()
		e.publish(batch(encode.Event{Kind: event.Cleared, Group: -1}, firstKey.store("", "xy")))
		w.wantDoubts("after the clear", 0)
		w.wantUnder("sql", map[string]int{"abcd": 0, "xy": 2})
	})
}

func TestSuccessorDoubtsBlocksThatWereNotDiscarded(t *testing.T) {
	duringDiscard(t, func(w *world, x *fakeOwners, _ *mockEngine, catchUp func()) {
		x.move(catchUp)
		w.wait(time.Minute)
		equal(t, "scores may be too high", w.doubts()&catalog.DoubtAdapterUnproved != 0, true)
	})
}
