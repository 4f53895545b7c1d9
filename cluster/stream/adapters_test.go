package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// weights is one load of an adapter. As in vLLM, its hashes cover the path, and its events name only the adapter and its number.
type weights struct {
	name, path string
	id         int64
}

func (a weights) store(parent, blocks string) encode.Event {
	ev := fullStore(parent, blocks)
	ev.Hashes = hashes(a.name+a.path+parent, blocks)
	ev.Parent = hash(a.name + a.path + parent)
	ev.LoraName = a.name
	ev.LoraID = a.id
	return ev
}

func (a weights) remove(parent, blocks string) encode.Event {
	ev := fullRemove()
	ev.Hashes = a.store(parent, blocks).Hashes
	return ev
}

// wantUnder is want for the prompts of an adapter.
func (w *world) wantUnder(lora string, want map[string]int) {
	w.t.Helper()
	w.wait(0)
	for path, blocks := range want {
		equal(w.t, lora+": "+path, w.scores(tokens(path), lora, "")[catalog.Holder{Worker: "w1"}], blocks)
	}
}

// runAdapters starts with the prompts abcd and xy under the base model, an adapter that will be reloaded, and another.
func runAdapters(t *testing.T, first weights, test func(w *world, x *fakeOwners, e *mockEngine)) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		withHealer(w, func(w *world, _ func(Prompt)) {
			e := w.engine("e1", true)
			w.register("w1", e)
			for _, a := range []weights{{}, first, {"other", "/o", 7}} {
				e.publish(batch(a.store("", "abcd"), a.store("", "xy")))
			}
			w.wantDoubts("before the reload", 0)
			test(w, x, e)
			w.wantUnder("", map[string]int{"abcd": 4, "xy": 2})
			w.wantUnder("other", map[string]int{"abcd": 4, "xy": 2})
		})
	})
}

func TestAdapterFromAnotherPath(t *testing.T) {
	for name, c := range map[string]struct {
		oldID, newID int64
		prompt       string // the first one after the reload
		failover     bool
		doubts       catalog.Doubts
	}{
		"unloaded, same prompt":    {1, 2, "ab", false, 0},
		"unloaded, another prompt": {1, 2, "mn", false, catalog.DoubtAdapterUnproved},
		"in place":                 {1, 1, "ab", false, catalog.DoubtAdapterReloaded},
		"after a failover":         {1, 2, "ab", true, catalog.DoubtAdapterReloaded},
	} {
		t.Run(name, func(t *testing.T) {
			old, current := weights{"sql", "/v1", c.oldID}, weights{"sql", "/v2", c.newID}
			runAdapters(t, old, func(w *world, x *fakeOwners, e *mockEngine) {
				if c.failover {
					x.move(func() {})
				}
				e.publish(batch(current.store("", c.prompt)))
				w.wantDoubts("after the reload", c.doubts)
				if c.doubts == catalog.DoubtAdapterUnproved { // the old score attracts a request, which settles it
					e.publish(batch(old.store("", "uv"), current.store("", "a")))
					w.wantDoubts("after the proof", 0)
					w.wantUnder("sql", map[string]int{"abcd": 1, "uv": 0})
				}
				w.wantUnder("sql", map[string]int{c.prompt + "cd": 2, "xy": 0})

				// Requests that began before the reload go on, and must not bring their prefixes back.
				e.publish(batch(old.store("xy", "z"), old.store("", "abcd"), current.store(c.prompt, "e")))
				w.settle()
				w.wantUnder("sql", map[string]int{c.prompt + "cd": 2, c.prompt + "e": 3, "xyz": 0})
				equal(t, "orphans", w.source("w1").Ranks[0].Counters.Orphaned, 0)

				w.replaceCache(e, "")
				w.replaceCache(e, "")
				w.wantDoubts("after the cache was replaced", 0)
			})
		})
	}
}

func TestAdapterFromTheSamePath(t *testing.T) {
	old, again := weights{"sql", "/v1", 1}, weights{"sql", "/v1", 2}
	t.Run("shown by the first store", func(t *testing.T) {
		runAdapters(t, old, func(w *world, _ *fakeOwners, e *mockEngine) {
			e.publish(batch(again.store("ab", "e"), old.store("", "mn"), again.store("", "op")))
			w.wantDoubts("after the reload", 0)
			w.wantUnder("sql", map[string]int{"abcd": 4, "abe": 3, "xy": 2, "mn": 2, "op": 2})
		})
	})
	t.Run("shown later", func(t *testing.T) {
		runAdapters(t, old, func(w *world, _ *fakeOwners, e *mockEngine) {
			e.publish(batch(again.store("", "mn")))
			w.wait(time.Minute)
			e.publish(batch(again.store("mn", "o")))
			w.wantUnder("sql", map[string]int{"abcd": 4, "xy": 2, "mno": 3})
			w.wantDoubts("before the proof", catalog.DoubtAdapterUnproved)
			e.publish(batch(again.store("abcd", "e")))
			w.wantUnder("sql", map[string]int{"abcde": 5, "xy": 2, "mno": 3})
			w.wantDoubts("after the proof", 0)
		})
	})
	t.Run("never shown", func(t *testing.T) {
		runAdapters(t, old, func(w *world, _ *fakeOwners, e *mockEngine) {
			e.publish(batch(again.store("", "mn"), old.remove("", "abcd")))
			w.wantDoubts("one old prompt is left", catalog.DoubtAdapterUnproved)
			e.publish(batch(old.remove("", "xy")))
			w.wantDoubts("both are evicted", 0)
		})
	})
	t.Run("not shown before a failover", func(t *testing.T) {
		runAdapters(t, old, func(w *world, x *fakeOwners, e *mockEngine) {
			e.publish(batch(again.store("", "mn")))
			w.wantDoubts("after the reload", catalog.DoubtAdapterUnproved)
			x.move(func() {})
			w.wantDoubts("after the failover", catalog.DoubtAdapterUnproved)
			for range 3 {
				w.replaceCache(e, "")
			}
			w.wantDoubts("after the cache was replaced", 0)
		})
	})
	t.Run("not shown before the next reload", func(t *testing.T) {
		runAdapters(t, old, func(w *world, _ *fakeOwners, e *mockEngine) {
			third := weights{"sql", "/v2", 3}
			e.publish(batch(weights{"sql", "/v2", 2}.store("", "mn"), third.store("", "op"), third.store("mn", "o")))
			w.wantUnder("sql", map[string]int{"abcd": 0, "mno": 3, "op": 2})
			w.wantDoubts("the first load is dropped", catalog.DoubtAdapterReloaded)
		})
	})
}

// SGLang sends no numbers. It ends an adapter's requests before it unloads it, but may still offload their pages.
func TestAdapterWithoutNumbersFromAnotherPath(t *testing.T) {
	old, current := weights{"sql", "/v1", 0}, weights{"sql", "/v2", 0}
	runAdapters(t, old, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(current.store("", "mn"), current.store("", "ab")))
		w.wantDoubts("after the reload", catalog.DoubtAdapterReloaded)
		w.wantUnder("sql", map[string]int{"abcd": 2, "xy": 0})

		e.publish(batch(current.store("ab", "e"), current.store("mn", "o")))
		w.wantUnder("sql", map[string]int{"abcd": 2, "abe": 3, "mno": 3, "xy": 0})

		w.replaceCache(e, "")
		w.replaceCache(e, "")
		w.wantDoubts("after the cache was replaced", 0)

		e.publish(batch(on("CPU", old.store("", "xy"))))
		equal(t, "blocks in host memory", w.source("w1").Ranks[0].Translator.Held[1], 0)
	})
}

// SGLang hashes an adapter's extra_key without publishing it, so a second key looks like a reload.
func TestConversationsOutliveASecondExtraKey(t *testing.T) {
	first, second := weights{"sql", "key1", 0}, weights{"sql", "key2", 0}
	runAdapters(t, first, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(second.store("", "am")))
		w.wantDoubts("after the second key", catalog.DoubtAdapterReloaded)
		e.publish(batch(first.store("abcd", "e"), first.store("xy", "z"), second.store("am", "n")))
		w.wantUnder("sql", map[string]int{"abcde": 5, "xyz": 3, "amn": 3})
	})
}

// This vLLM publishes neither salts nor images, and its hashes do not cover an adapter's path.
func TestOlderVLLMKeepsItsAdapterBlocks(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		plain, salted, again := weights{"sql", "", 1}, weights{"sql", "salt", 1}, weights{"sql", "", 2}
		for _, ev := range []encode.Event{plain.store("", "abcd"), salted.store("", "ax"), again.store("", "mn")} {
			e.publish(encode.Append(nil, encode.VLLM013, &encode.Batch{Time: stamp(), Events: []encode.Event{ev}}))
		}
		w.wantUnder("sql", map[string]int{"abcd": 4, "mn": 2})
		w.wantDoubts("nothing was dropped", 0)
	})
}

// Each front end of an engine numbers the adapters by itself.
func TestLowerAdapterNumberStaysInUse(t *testing.T) {
	lower, higher := weights{"sql", "/v1", 1}, weights{"sql", "/v1", 2}
	runAdapters(t, lower, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(higher.store("", "mn")))
		w.wait(10 * time.Minute)
		e.publish(batch(lower.store("", "op"), lower.store("mn", "q"), higher.store("", "rs")))
		w.wantUnder("sql", map[string]int{"op": 2, "mnq": 3, "rs": 2})
	})
}

// The proof arrives in the batch of the new number, and must spare the newer blocks.
func TestAdapterReloadIsProvedAtOnce(t *testing.T) {
	current := weights{"sql", "/v2", 2}
	runAdapters(t, weights{"sql", "/v1", 1}, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(current.store("", "mn"), current.store("", "ab")))
		w.wantUnder("sql", map[string]int{"abcd": 2, "mn": 2, "xy": 0})
	})
}

func TestOldAdapterBlocksAreNotOffloadedAgain(t *testing.T) {
	old, current := weights{"sql", "/v1", 1}, weights{"sql", "/v2", 1}
	runAdapters(t, old, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(on("CPU", old.store("", "abcd"))))
		e.publish(batch(current.store("", "ab")))
		w.wait(10 * time.Minute)
		e.publish(batch(on("CPU", old.store("", "xy"))))
		equal(t, "blocks in host memory", w.source("w1").Ranks[0].Translator.Held[1], 0)
	})
}

func TestAdapterOfAHybridModelFromAnotherPath(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		serve := func(a weights, prompt string) {
			window := of(1, "sliding_window", a.store("", prompt))
			window.SlidingWindow = 2 * testBlock
			e.publish(batch(a.store("", prompt), window))
		}
		score := func(prompt string) int {
			w.wait(0)
			device, _ := w.reusable(blockhash.AppendTokens(nil, tokens(prompt), testBlock, blockhash.NamespaceSeed("sql", "")))
			return device
		}
		serve(weights{"sql", "/v1", 1}, "abcd")
		equal(t, "before the reload", score("abcd"), 4)
		serve(weights{"sql", "/v2", 1}, "abx")
		equal(t, "the old prompt", score("abcd"), 2)
		equal(t, "the new prompt", score("abx"), 3)
	})
}
