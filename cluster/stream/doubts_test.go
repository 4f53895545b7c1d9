package stream

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// doubts returns those of w1, or else of the only worker.
func (w *world) doubts() catalog.Doubts {
	w.mu.Lock()
	defer w.mu.Unlock()
	worker, ok := w.catalog.View().Worker("w1")
	if !ok {
		worker = w.catalog.View().Workers()[0]
	}
	return worker.Group.Doubts(&worker.Ranks[0])
}

// wantDoubts checks the result of doubts. New ones must appear within the staleness bound, and old ones may linger.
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
	run(t, nil, func(w *world) {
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
	run(t, nil, func(w *world) {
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
			run(t, nil, func(w *world) {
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
	run(t, nil, func(w *world) {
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
	run(t, []option{func(c *Config, _ *Deps) { c.OnLoss = KeepOnLoss }}, func(w *world) {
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

// Each cause marks the worker, survives a failover, and ends.
func TestCausesOfDoubt(t *testing.T) {
	publish := func(events ...encode.Event) func(*world, *mockEngine) {
		return func(_ *world, e *mockEngine) { e.publish(batch(events...)) }
	}
	evict := func(medium string) func(*world, *mockEngine) {
		return func(w *world, e *mockEngine) { w.replaceCache(e, medium) }
	}
	restart := func(w *world, e *mockEngine) {
		e.restart(0)
		e.publish(batch(store("", "ab")))
		w.settle()
	}
	sized := func(size uint32, ev encode.Event) encode.Event {
		ev.BlockSize = size
		ev.Tokens = ev.Tokens[:len(ev.Hashes)*int(size)]
		return ev
	}
	hashOnly := func(paths ...string) encode.Event {
		return encode.Event{Kind: event.Stored, Medium: "CPU", Group: -1, Hashes: remove(paths...).Hashes}
	}
	window := of(0, "sliding_window", store("", "ab"))
	window.SlidingWindow = 2 * testBlock
	unknown := encode.Event{Raw: append([]byte{0x91, 0xa0 | 10}, "BlockMoved"...)}
	for name, c := range map[string]struct {
		cause, end func(*world, *mockEngine)
		want       catalog.Doubts
	}{
		"dropped blocks": {func(w *world, e *mockEngine) {
			e.publish(batch(store("", "abc")))
			w.settle()
			w.m.shedShare(0.5)
		}, evict(""), catalog.DoubtMemoryLimit},
		"unknown event":  {publish(store("", "ab"), unknown), publish(cleared()), catalog.DoubtUnknownEvents},
		"unusable store": {publish(store("", "ab"), sized(3, store("", "xy"))), evict(""), catalog.DoubtUnusableStores},
		"clear without a tier": {
			publish(store("", "ab"), on("CPU", store("", "ab")), cleared()),
			func(w *world, e *mockEngine) { w.replaceCache(e, "CPU") },
			catalog.DoubtClearedTiers,
		},
		"no full attention": {publish(window), restart, catalog.DoubtNoFullAttention},
		"chunked attention": {
			publish(fullStore("", "ab"), of(1, "chunked_local_attention", store("", "ab"))),
			restart,
			catalog.DoubtChunkedAttention,
		},
		"hits inside blocks": {func(_ *world, e *mockEngine) {
			e.publish(batch(fullStore("", "ab"), of(1, "mamba", store("a", "b"))))
			e.publish(batch(sized(2, fullStore("ab", "c"))))
		}, restart, catalog.DoubtPartialBlocks},
		"hash-only chunks": {func(_ *world, e *mockEngine) {
			e.publish(batch(store("", "xy"), hashOnly("xy")))
			e.publish(batch(store("", "abcd"), hashOnly("ab", "abcd")))
			e.publish(batch(store("", "z")))
		}, restart, catalog.DoubtHashOnlyChunks},
	} {
		t.Run(name, func(t *testing.T) {
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				w.register("w1", e)
				w.wantDoubts("empty", 0)
				c.cause(w, e)
				w.wantDoubts("after the cause", c.want)
				x.move(func() {})
				w.wait(time.Hour)
				w.wantDoubts("after a failover", c.want)
				c.end(w, e)
				w.wantDoubts("after its end", 0)
			})
		})
	}
}

// A loop with many streams visits a flowing one only once a second. A new doubt cannot wait for that.
func TestDoubtIsPromptInALargeFleet(t *testing.T) {
	for want, cause := range map[catalog.Doubts]encode.Event{
		catalog.DoubtClearedTiers: cleared(),
		catalog.DoubtOverCapacity: fullStore("ab", "cd"),
	} {
		run(t, nil, func(w *world) {
			var engines []*mockEngine
			for i := range 4 * flowingPerTick {
				e := w.engine(fmt.Sprint("e", i), true)
				engines = append(engines, e)
				w.registerAs(catalog.Registration{Worker: fmt.Sprint("w", i), Endpoint: e.endpoint, ReplayEndpoint: e.replay, CountCopies: true, Capacity: 3})
			}
			w.wait(10 * time.Second)
			for _, e := range engines {
				e.publish(batch(fullStore("", "ab"), on("CPU", store("", "ab"))))
			}
			w.wait(10 * time.Second)
			for _, e := range engines {
				e.publish(batch(cause))
			}
			w.wait(250 * time.Millisecond)
			w.mu.Lock()
			defer w.mu.Unlock()
			unmarked := 0
			for _, worker := range w.catalog.View().Workers() {
				if worker.Group.Doubts(&worker.Ranks[0]) != want {
					unmarked++
				}
			}
			equal(t, "workers without "+want.String()+" after 250 ms", unmarked, 0)
		})
	}
}

// The node fails before Raft has committed a doubt, and the engine's later events do not show the cause.
func TestSuccessorFindsAnUncommittedDoubt(t *testing.T) {
	unknown := encode.Event{Raw: append([]byte{0x91, 0xa0 | 10}, "BlockMoved"...)}
	for name, c := range map[string]struct {
		cause func(*world, *mockEngine)
		want  catalog.Doubts
	}{
		"dropped blocks":       {func(w *world, _ *mockEngine) { w.m.shedShare(0.5) }, catalog.DoubtMissedStores},
		"clear without a tier": {func(_ *world, e *mockEngine) { e.publish(batch(cleared())) }, catalog.DoubtMissedStores},
		"unknown event":        {func(_ *world, e *mockEngine) { e.publish(batch(store("", "x"), unknown)) }, catalog.DoubtUnknownEvents},
		"reloaded adapter": {func(w *world, e *mockEngine) {
			e.publish(batch(weights{"sql", "/v1", 1}.store("", "ab")))
			w.wait(3 * time.Second)
			e.publish(batch(weights{"sql", "/v2", 2}.store("", "mn")))
		}, catalog.DoubtAdapterUnproved},
	} {
		t.Run(name, func(t *testing.T) {
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				refuse := func(err error) {
					w.mu.Lock()
					defer w.mu.Unlock()
					w.refuse = err
				}
				e := w.engine("e1", true)
				w.register("w1", e)
				e.publish(batch(fullStore("", "abcd"), on("CPU", store("", "ab"))))
				w.wantDoubts("before the cause", 0)
				incarnation := w.incarnation("w1", 0)
				refuse(errNoLeader)
				c.cause(w, e)
				w.wait(3 * time.Second)
				equal(t, "committed doubts", w.doubts(), 0)
				x.move(func() { refuse(nil) })
				w.wantDoubts("after the failover", c.want)
				equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
			})
		})
	}
}

func TestEventsLostIsReportedOnlyWhileItsDoubtLasts(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "ab")))
		e.record(batch(store("", "cd")))
		e.publish(batch(store("", "xy")))
		w.wantDoubts("cleared", catalog.DoubtEventsLost)
		equal(t, "recovered at once", w.rank("w1", 0).Recovered, false)
		w.replaceCache(e, "")
		w.wantDoubts("evicted", 0)
		equal(t, "recovered", w.rank("w1", 0).Recovered, true)
	})
}

func TestTierWithoutRemovalsIsInDoubt(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.chunkedEngine()
		e.converse(w, 0, 4)
		w.wantDoubts("stored", catalog.DoubtNoRemovals)
		w.m.LimitCaches(w.t.Context(), 2*conversationBlocks, nil)
		x.move(func() {})
		w.wantDoubts("expired", catalog.DoubtNoRemovals|catalog.DoubtExpired)
		e.publishEvent(encode.Event{Kind: event.Removed, Medium: "cpu", Group: -1, Hashes: []uint64{2}})
		w.wantDoubts("after a removal", catalog.DoubtExpired)
		e.restart(0)
		e.publishEvent(cleared())
		w.wantDoubts("after a restart", 0)
	})
}

func TestDoubtPrecedesTheDroppedBlocks(t *testing.T) {
	for commit, markedFirst := range map[time.Duration]bool{20 * time.Millisecond: true, 120 * time.Millisecond: true, time.Minute: false} {
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(store("", "abcd")))
			w.wantDoubts("stored", 0)
			w.mu.Lock()
			w.delay = commit
			w.mu.Unlock()
			go w.m.LimitCaches(w.t.Context(), 0, nil)
			var marked, waited time.Duration
			for ; w.scores(tokens("abcd"), "", "")[catalog.Holder{Worker: "w1"}] == 4 && waited < time.Second; waited += time.Millisecond {
				if w.doubts() == catalog.DoubtMemoryLimit {
					marked += time.Millisecond
				}
				w.wait(time.Millisecond)
			}
			if waited > budget.LimitPeriod || (marked >= commitSpreads-time.Millisecond) != markedFirst {
				t.Errorf("with commits of %v, the blocks went after %v, of which %v were marked", commit, waited, marked)
			}
			w.wait(commit)
		})
	}
}

// A prefix that stays in use outlasts the doubt. Its next orphan shows that it was dropped, not that events were lost.
func TestDroppedPrefixRenewsTheMemoryDoubt(t *testing.T) {
	run(t, nil, func(w *world) {
		withHealer(w, func(w *world, _ func(Prompt)) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(store("", "abcd")))
			w.wantDoubts("stored", 0)
			w.m.shedShare(1)
			w.wantDoubts("dropped", catalog.DoubtMemoryLimit)
			w.replaceCache(e, "")
			w.wantDoubts("other blocks were evicted", 0)
			e.publish(batch(fullStore("abcd", "e")))
			w.wantDoubts("continued", catalog.DoubtMemoryLimit)
		})
	})
}

func TestPostponedDrop(t *testing.T) {
	nowhere := func(indexer.PartitionID) bool { return false }
	for name, c := range map[string]struct {
		meanwhile func(w *world, e *mockEngine, cancel func())
		doubts    catalog.Doubts
	}{
		"outlasts another call":       {func(w *world, _ *mockEngine, _ func()) { w.m.LimitCaches(w.t.Context(), 0, nowhere) }, catalog.DoubtMemoryLimit},
		"outlasts its caller":         {func(_ *world, _ *mockEngine, cancel func()) { cancel() }, catalog.DoubtMemoryLimit},
		"leaves no doubt if unneeded": {func(_ *world, e *mockEngine, _ func()) { e.publish(batch(remove("abcd"))) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", true)
				w.register("w1", e)
				e.publish(batch(store("", "abcd")))
				w.wantDoubts("stored", 0)
				ctx, cancel := context.WithCancel(w.t.Context())
				defer cancel()
				go w.m.LimitCaches(ctx, 3, nil)
				w.wait(5 * time.Millisecond)
				c.meanwhile(w, e, cancel)
				w.wait(2 * visitTimeout)
				w.want("abcd", 3)
				w.wantDoubts("afterwards", c.doubts)
			})
		})
	}
}

func TestWronglyCountedCopiesExceedTheCapacity(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, ReplayEndpoint: e.replay, CountCopies: true, Capacity: 2})
		e.publish(batch(store("", "ab"), store("", "ab")))
		w.wantDoubts("full", 0)
		e.publish(batch(remove("ab", "a"), store("", "x")))
		w.wantDoubts("announced twice and removed once", catalog.DoubtOverCapacity)
		w.replaceCache(e, "")
		w.wantDoubts("after evictions", catalog.DoubtOverCapacity)
		e.publish(batch(cleared()))
		w.wantDoubts("cleared", 0)
	})
}

// Such a worker does not heal, so only its next dump brings a prefix back that stays in use.
func TestDoubtOfADynamoWorkerLastsUntilItsDump(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, cached(indexer.Device, 1, 0, 5))
		f.wantDoubts("loaded", 0)
		f.m.shedShare(1)
		f.wantDoubts("dropped", catalog.DoubtMemoryLimit)
		d.publish(cached(indexer.Device, 2, 0, 8))
		d.publish(evicted(indexer.Device, 2, 0, 8))
		f.wantDoubts("other blocks were evicted", catalog.DoubtMemoryLimit)
		d.want(1, 0)
		f.wait(time.Minute)
		d.want(1, 5)
		f.wantDoubts("dumped", 0)
	})
}

func TestDumpEndsTheDoubtsOfADynamoWorker(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, cached(indexer.Device, 1, 0, 5))
		f.wantDoubts("loaded", 0)
		frames := d.Record(evicted(indexer.Device, 1, 4, 5))
		frames[3] = bytes.Replace(frames[3], []byte("removed"), []byte("demoted"), 1)
		d.e.sendRaw(frames...)
		f.wantDoubts("unknown event", catalog.DoubtUnknownEvents)
		f.m.shedShare(1)
		f.wantDoubts("dropped", catalog.DoubtUnknownEvents|catalog.DoubtMemoryLimit)
		f.wait(time.Minute)
		d.want(1, 4)
		f.wantDoubts("dumped", 0)
	})
}

func TestPoolIsInDoubtUntilItsDroppedBlocksAreResolved(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		w.registerPool(reloaded)
		w.put(vllmWriter("m", 1), "abcd")
		w.wantPooled("stored", "abcd", 4)
		w.m.shedShare(1)
		w.wantDoubts("dropped", catalog.DoubtMemoryLimit|catalog.DoubtPoolUnresolved)
		w.wait(2 * time.Minute)
		w.wantPooled("resolved", "abcd", 4)
		w.wantDoubts("resolved", 0)
	})
}

func TestDeadWorkersLoseTheirBlocksFirst(t *testing.T) {
	run(t, nil, func(w *world) {
		engines := []*mockEngine{w.engine("e1", true), w.engine("e2", true)}
		for i, e := range engines {
			w.register(fmt.Sprint("w", i+1), e)
			e.publish(batch(store("", "abcdefgh"[:4+4*i])))
		}
		w.settle()
		engines[0].disconnect()
		w.wait(time.Minute)
		for _, want := range [][2]uint64{{1, 8}, {0, 6}} { // a quarter of 12 blocks, and of the remaining 9
			budget.Excess{Share: 0.25}.Free(w.m.caches(w.t.Context(), anyRank), w.m.caches(w.t.Context(), deadRank))
			w.settle()
			equal(t, "blocks of the dead and the live worker", [2]uint64{w.rank("w1", 0).Translator.Mapped, w.rank("w2", 0).Translator.Mapped}, want)
		}
		engines[0].connect()
		w.wantDoubts("the dead worker has returned", catalog.DoubtMemoryLimit)
	})
}
