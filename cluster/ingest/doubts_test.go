package ingest

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// runDoubts runs a test in which slots report their standings and doubts.
func runDoubts(t *testing.T, opts []option, test func(w *world)) {
	t.Helper()
	runWith(t, append(opts, reportsDoubts), test)
}

func reportsDoubts(_ *Config, d *Deps) {
	current := d.Log.(*world)
	d.SetStanding = func(instance string, rank uint32, incarnation, _ uint64, s catalog.Standing, done func(error)) {
		current.command(func(at uint64) error { return current.catalog.SetStanding(at, instance, rank, incarnation, s) }, done)
	}
	d.SetDoubts = func(c state.SetDoubts, done func(error)) {
		current.command(func(at uint64) error { return current.catalog.SetDoubts(at, c.Instance, c.Rank, c.Life, c.Doubts) }, done)
	}
}

func (w *world) doubts() catalog.Doubts {
	w.mu.Lock()
	defer w.mu.Unlock()
	worker, _ := w.catalog.View().Worker("w1")
	return worker.Group.Doubts(&worker.Ranks[0])
}

// wantDoubts checks the doubts of w1. New ones must appear within the staleness bound, and old ones may linger.
func (w *world) wantDoubts(when string, want catalog.Doubts) {
	w.t.Helper()
	w.wait(250 * time.Millisecond)
	const slower = catalog.DoubtBehind | catalog.DoubtEventsLost // one has a grace period, and the other renames a doubt
	if late := want &^ w.doubts() &^ slower; late != 0 {
		w.t.Errorf("%s: %q lacks %q after 250 ms", when, w.doubts(), late)
	}
	w.wait(2 * time.Second)
	if got := w.doubts(); got != want {
		w.t.Fatalf("%s: doubts %q, want %q", when, got, want)
	}
}

// replaceCache stores and evicts more blocks in a medium ("" = the device) than the tests hold.
func (w *world) replaceCache(e *mockEngine, medium string) {
	w.wait(time.Second)
	for _, path := range []string{"ABCDEFGH", "IJKLMNOP"} {
		e.publish(batch(on(medium, store("", path))))
		for n := len(path); n > 0; n-- {
			e.publish(batch(on(medium, remove(path[:n]))))
		}
	}
}

func TestHealthyWorkerHasNoDoubt(t *testing.T) {
	runDoubts(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		w.wantDoubts("empty", 0)
		e.publish(batch(store("", "abc"), on("CPU", store("", "ab"))))
		e.record(batch(remove("abc")))
		e.publish(batch(store("", "xy")))
		w.wantDoubts("after a replayed gap", 0)
		e.disconnect()
		w.wantDoubts("disconnected", catalog.DoubtBehind)
		w.wait(30 * time.Second)
		w.wantDoubts("dead", catalog.DoubtDead)
		e.connect()
		w.wantDoubts("reconnected", 0)
	})
}

func TestWorkerWithoutReplayJoinsWithItsFirstBatch(t *testing.T) {
	runDoubts(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		w.wantDoubts("silent", catalog.DoubtJoining)
		e.publish(batch(store("", "ab")))
		w.wantDoubts("after batch 0", 0)
	})
}

func TestLateRegistrationIsInDoubtUntilTheOlderBlocksAreGone(t *testing.T) {
	for name, end := range map[string]func(*world, *mockEngine){
		"evicted": func(w *world, e *mockEngine) { w.replaceCache(e, "") },
		"cleared": func(_ *world, e *mockEngine) { e.publish(batch(cleared())) },
	} {
		t.Run(name, func(t *testing.T) {
			runDoubts(t, nil, func(w *world) {
				e := w.engine("e1", false)
				e.record(batch(store("", "old")))
				w.register("w1", e)
				e.publish(batch(store("", "xy")))
				w.wantDoubts("registered late", catalog.DoubtMissedStores)
				e.publish(batch(remove("old", "ol")))
				w.wait(time.Hour)
				w.wantDoubts("an older block is left", catalog.DoubtMissedStores)
				end(w, e)
				w.wantDoubts(name, 0)
			})
		})
	}
}

func TestClearedWorkerIsInDoubtUntilItsBlocksAreGone(t *testing.T) {
	runDoubts(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "ab")))
		e.record(batch(store("", "cd")))
		e.publish(batch(store("", "xy")))
		w.wantDoubts("cleared", catalog.DoubtEventsLost)
		w.wait(11 * time.Minute)
		w.wantDoubts("no longer recent", catalog.DoubtMissedStores)
		w.replaceCache(e, "")
		w.wantDoubts("evicted", 0)
	})
}

func TestKeptBlocksAreInDoubtUntilAClear(t *testing.T) {
	runDoubts(t, []option{func(c *Config, _ *Deps) { c.OnLoss = KeepOnLoss }}, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "ab")))
		e.record(batch(remove("ab")))
		e.publish(batch(store("", "xy")))
		w.wantDoubts("lost", catalog.DoubtDegraded|catalog.DoubtMissedStores)
		e.publish(batch(cleared()))
		w.wantDoubts("cleared", 0)
	})
}
