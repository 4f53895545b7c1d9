package stream

import (
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

type fakeWatcher struct {
	asleep atomic.Bool
	polls  atomic.Int32
}

func (f *fakeWatcher) Poll(idle bool) (asleep, adapterMoved bool) {
	f.polls.Add(1)
	return idle && f.asleep.Load(), false
}

func runWatched(t *testing.T, test func(w *world, e *mockEngine, f *fakeWatcher)) {
	f := new(fakeWatcher)
	watched := func(c *Config, _ *Deps) {
		c.Inspector = new(fakeServer)
		c.Watch = func(*url.URL) Watcher { return f }
	}
	run(t, []option{watched}, func(w *world) {
		e := w.engine("e1", true)
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, ReplayEndpoint: e.replay, ServingURL: "http://e1:8000"})
		w.wait(time.Minute)
		equal(t, "polls without blocks", f.polls.Load(), 0)
		e.publish(batch(store("", "ab")))
		w.wantDoubts("awake", 0)
		test(w, e, f)
	})
}

func TestSleepIsInDoubtUntilTheNextBatch(t *testing.T) {
	runWatched(t, func(w *world, e *mockEngine, f *fakeWatcher) {
		f.asleep.Store(true)
		w.wait(time.Minute)
		w.wantDoubts("asleep", catalog.DoubtAsleep)
		f.asleep.Store(false)
		w.wait(time.Minute)
		w.wantDoubts("awake, but without a step", catalog.DoubtAsleep)
		e.publish(batch(store("", "xy")))
		w.wantDoubts("after a step", 0)
	})
}

func TestMovedAdapterStaysInDoubtAfterTheRoutersReport(t *testing.T) {
	runWatched(t, func(w *world, _ *mockEngine, _ *fakeWatcher) {
		var reported atomic.Pointer[catalog.Uncommitted]
		w.m.FollowRouters(reported.Load)
		reported.Store(&catalog.Uncommitted{ByWorker: map[string]catalog.Doubts{"w1": catalog.DoubtAdapterUnproved}})
		w.wait(10 * time.Second)
		reported.Store(nil)
		w.wait(time.Hour)
		w.wantDoubts("the old blocks are still cached", catalog.DoubtAdapterUnproved)
	})
}
