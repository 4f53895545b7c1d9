package stream

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/reference"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// of puts an event into a cache group.
func of(group int64, kind string, ev encode.Event) encode.Event {
	ev.Group, ev.SpecKind = group, kind
	return ev
}

// resized changes a store's block size. It keeps the tokens and adjusts the number of hashes.
func resized(size uint32, ev encode.Event) encode.Event {
	ev.BlockSize = size
	for n := len(ev.Tokens) / int(size); len(ev.Hashes) != n; {
		if len(ev.Hashes) > n {
			ev.Hashes = ev.Hashes[:n]
		} else {
			ev.Hashes = append(ev.Hashes, ev.Hashes[0]+uint64(len(ev.Hashes)))
		}
	}
	return ev
}

// AMD-AGI/Infera#98: the same hash occurs in Mamba groups and in the indexed group.
func TestHashInTwoGroups(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		mamba := store("", "abcde")
		mamba.Hashes = []uint64{hash("abcde")} // many tokens, one hash
		mamba.BlockSize = 20
		e.publish(batch(
			of(0, "mamba", mamba), of(1, "mamba", mamba), of(2, "mamba", mamba),
			of(3, "mla_attention", store("", "abcde")),
		))
		reusable := func() int {
			w.settle()
			device, _ := w.reusable(w.locals("abcde"))
			return device
		}
		equal(t, "all groups hold it", reusable(), 5)
		e.publish(batch(of(0, "", remove("abcde")), of(1, "", remove("abcde"))))
		equal(t, "two Mamba states are gone", reusable(), 0)
		e.publish(batch(of(0, "mamba", mamba), of(1, "mamba", mamba)))
		equal(t, "they are back", reusable(), 5)
		e.publish(batch(of(3, "", remove("abcde"))))
		equal(t, "the last attention block is gone", reusable(), 0)
		n := w.source("w1").Ranks[0].Counters
		equal(t, "blocks of another size", n.WrongSizeBlocks, 0)
	})
}

// llm-d-router#2362: one full-attention group among sliding-window groups with other block sizes.
func TestFiveGroups(t *testing.T) {
	// window stores the last blocks of "abcd" in a group.
	window := func(group int64, kind string, size, tokens uint32, hashes ...uint64) encode.Event {
		ev := of(group, kind, store("", "abcd"))
		ev.BlockSize, ev.SlidingWindow, ev.Hashes = size, tokens, hashes
		return ev
	}
	groups := []encode.Event{
		window(1, "sliding_window", 2, 4, 1002, hash("abcd")),
		window(2, "sliding_window", 2, 8, 1006, hash("abc"), 1002, hash("abcd")),
		window(3, "sliding_window_mla", 1, 3, 1001, hash("abcd")),
		window(4, "chunked_local_attention", 8, 0, hash("ab"), hash("abcd")),
	}
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		reusable := func(events ...encode.Event) int {
			e.publish(batch(events...))
			w.settle()
			device, _ := w.reusable(w.locals("abcd"))
			return device
		}
		equal(t, "all windows are held", reusable(append(groups, of(0, "full_attention", store("", "abcd")))...), 4)
		for _, group := range groups {
			removal := of(group.Group, "", remove("a"))
			removal.Hashes = group.Hashes[:1]
			equal(t, "a window lacks its first block", reusable(removal), 0)
			equal(t, "it is back", reusable(group), 4)
		}
	})
}

// The indexed group is chosen correctly if the events name their group's kind late or never.
func TestGroupKinds(t *testing.T) {
	for _, c := range []struct {
		name string
		evs  []encode.Event
		want []any
	}{
		{"no group", []encode.Event{store("", "ab")}, []any{"ab", 2}},
		{"group 0 without a kind", []encode.Event{of(0, "", store("", "ab"))}, []any{"ab", 2}},
		{"group 1 without a kind", []encode.Event{of(1, "", store("", "ab"))}, []any{"ab", 0}},
		{"group 1 with a kind", []encode.Event{of(1, "full_attention", store("", "ab"))}, []any{"ab", 2}},
		{"learned, then not said", []encode.Event{of(1, "sink_full_attention", store("", "ab")), of(1, "", store("ab", "c"))}, []any{"abc", 3}},
		{"learned as windowed", []encode.Event{of(0, "sliding_window", store("", "ab")), of(0, "", store("", "xy"))}, []any{"ab", 0, "xy", 0}},
		{"group 0 turns out windowed", []encode.Event{of(0, "", store("", "ab")), of(0, "sliding_window", store("ab", "c"))}, []any{"abc", 0}},
		{"offload without a group", []encode.Event{of(0, "full_attention", store("", "ab")), on("CPU", store("", "ab")), of(0, "", remove("a", "ab"))}, []any{"ab", 0}},
		{"second dense group", []encode.Event{of(0, "full_attention", store("", "ab")), of(1, "full_attention", store("", "xy")), of(1, "", remove("ab"))}, []any{"ab", 2, "xy", 0}},
		{"the dense group with the registered size", []encode.Event{of(0, "full_attention", resized(2, store("", "ab"))), of(1, "full_attention", store("", "xy"))}, []any{"ab", 0, "xy", 2}},
		{"windowed without a group", []encode.Event{of(-1, "sliding_window", store("", "ab"))}, []any{"ab", 0}},
	} {
		t.Run(c.name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", false)
				w.register("w1", e)
				for _, ev := range c.evs {
					e.publish(batch(ev))
				}
				w.want(c.want...)
			})
		})
	}
}

// A clear that the cache groups cause has its own cause, shows in the status, and is not an event of the engine.
func TestCacheGroupClears(t *testing.T) {
	full, window := of(0, "full_attention", store("", "ab")), of(1, "sliding_window", store("", "ab"))
	window.SlidingWindow = 8
	for name, c := range map[string]struct {
		batches [][]encode.Event
		clears  uint64
	}{
		"the indexed group is windowed": {[][]encode.Event{{of(0, "", store("", "ab"))}, {of(0, "sliding_window", store("ab", "c"))}}, 1},
		"hybrid from the second batch":  {[][]encode.Event{{full}, {window}}, 1},
		"hybrid from the first batch":   {[][]encode.Event{{window, full}}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", false)
				w.register("w1", e)
				for _, events := range c.batches {
					e.publish(batch(events...))
				}
				w.settle()
				rank := w.source("w1").Ranks[0]
				equal(t, "clears", rank.Counters.Clears[ingest.CauseCacheGroups], c.clears)
				equal(t, "clear events", rank.Counters.Events[event.Cleared][Applied], 0)
				equal(t, "reported as cleared", !rank.LastCleared.IsZero(), c.clears > 0)
				equal(t, "explained", strings.Contains(rank.LastError, "cache group"), c.clears > 0)
			})
		})
	}
}

// The clear with which the translator refuses a slot is counted once, and the rejected stores after it are not.
func TestRefusalIsACountedClear(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.MaxTainted = 1 }}, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "ab")))
		w.want("ab", 2)
		repeats := store("", "xyz")
		repeats.Hashes[2] = repeats.Hashes[0]
		e.publish(batch(repeats))
		e.publish(batch(store("", "cd")))
		w.want("ab", 0, "cd", 0)
		rank := w.source("w1").Ranks[0]
		equal(t, "clears", rank.Counters.Clears, [ingest.NumClearCauses]uint64{ingest.CauseRefused: 1})
		equal(t, "reported as refused", rank.Translator.Refused, true)
	})
}

// dynamo#1232: a block size mismatch is counted and shown in the status.
func TestBlockSizeMismatch(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(resized(8, store("", "abcd")), resized(2, store("", "xy"))))
		w.want("abcd", 0, "xy", 0)
		r := w.source("w1").Ranks[0]
		equal(t, "blocks", r.Counters.WrongSizeBlocks, 6)
		equal(t, "events", r.Counters.Events[event.Stored][WrongBlockSize], 2)
		equal(t, "size seen", r.WrongBlockSize, 2)
		// A larger host block is a chunk: it adds its blocks to the host tier alone.
		e.publish(batch(store("", "ab"), on("CPU", resized(16, store("", "abcd")))))
		w.want("ab", 2)
		equal(t, "host", w.tier("abcd", indexer.Host), 4)
		w.want("abcd", 2)
	})
}

// sglang#39108: tiers are independent claims.
func TestTiers(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "abc"), on("CPU_PINNED", store("", "abc"))))
		e.publish(batch(remove("a", "ab", "abc")))
		w.want("abc", 0)
		equal(t, "host", w.tier("abc", indexer.Host), 3)
		e.publish(batch(store("", "ab"), on("cpu", remove("abc"))))
		w.want("abc", 2)
		equal(t, "host", w.tier("abc", indexer.Host), 2)
		// dynamo#14796: a block has moved between tiers without an event.
		e.publish(batch(on("DISK", store("ab", "c")), on("CPU_PINNED", remove("abc"))))
		equal(t, "disk", w.tier("abc", indexer.Disk), 3)
		e.publish(batch(on("EXTERNAL", store("abc", "d"))))
		w.want("abcd", 2)
		equal(t, "disk of abcd", w.tier("abcd", indexer.Disk), 3)
		equal(t, "external", w.tier("abcd", indexer.External), 4)
		// A clear that names a tier, then one that does not.
		e.publish(batch(on("GPU", cleared())))
		w.want("abcd", 0)
		equal(t, "host", w.tier("abcd", indexer.External), 4)
		e.publish(batch(cleared()))
		equal(t, "external after the clear", w.tier("abcd", indexer.External), 0)
		equal(t, "held", w.source("w1").Ranks[0].Translator.Mapped, 0)
	})
}

// vllm#43468: an event with only hashes gives a block's tier, but not its content.
func TestPlaceholders(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		hashOnly := encode.Event{Kind: event.Stored, Hashes: []uint64{hash("a"), hash("q")}, Medium: "CPU", Group: -1}
		e.publish(batch(store("", "ab"), hashOnly, remove("a", "ab")))
		w.want("ab", 0)
		equal(t, "host", w.tier("ab", indexer.Host), 1)
		n := w.source("w1").Ranks[0].Counters
		equal(t, "claimed", n.Claimed, 1)
		equal(t, "unknown", n.Unknown, 1)
		equal(t, "lost", w.renewalRequests, 0)
	})
}

// A device removal anticipates only the offloads that follow it in its batch.
func TestEvictedOffloadDoesNotReturnWithADeviceRemoval(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", "ab")))
		offload := encode.Event{Kind: event.Stored, Hashes: []uint64{hash("a"), hash("ab")}, Medium: "CPU", Group: -1}
		e.publish(batch(remove("ab"), offload, on("CPU", remove("a")), remove("a")))
		w.want("ab", 0)
		equal(t, "host", w.tier("ab", indexer.Host), 0)
	})
}

// Remote blocks, and those of unknown backends or media, do not count for this worker.
func TestNotLocal(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		remote, foreign, odd := store("", "ab"), store("", "cd"), on("TAPE", store("", "ef"))
		remote.Locality, foreign.Ownership = "REMOTE", "kvcr"
		e.publish(batch(remote, foreign, odd, store("", "x")))
		w.want("ab", 0, "cd", 0, "ef", 0, "x", 1)
		n := w.source("w1").Ranks[0].Counters
		equal(t, "not local", n.Skipped[event.SkipNotLocal], 1)
		equal(t, "foreign", n.Skipped[event.SkipForeign], 1)
		equal(t, "medium", n.Skipped[event.SkipMedium], 1)
	})
}

// sglang#24568, trtllm#18156: one prompt under several namespaces.
func TestNamespaces(t *testing.T) {
	h := catalog.Holder{Worker: "w1"}
	ns := func(hashes []uint64, ev encode.Event, change func(*encode.Event)) encode.Event {
		ev.Hashes = hashes
		change(&ev)
		return ev
	}
	child := store("a", "b")
	for _, c := range []struct {
		name       string
		root       func(*encode.Event)
		lora, salt string
	}{
		{"none", func(*encode.Event) {}, "", ""},
		{"lora", func(ev *encode.Event) { ev.LoraName = "adapter-a" }, "adapter-a", ""},
		{"untagged salt", func(ev *encode.Event) { ev.ExtraKeys = [][]encode.Key{{{Text: "tenant-a"}}} }, "", "tenant-a"},
		{"tagged salt", func(ev *encode.Event) { ev.ExtraKeys = [][]encode.Key{{{Text: "dynamo-cache-salt:tenant-a"}}} }, "", "tenant-a"},
		{"lora and salt", func(ev *encode.Event) {
			ev.LoraName = "adapter-a"
			ev.ExtraKeys = [][]encode.Key{{{Text: "adapter-a"}, {Text: "tenant-a"}}}
		}, "adapter-a", "tenant-a"},
	} {
		t.Run(c.name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", false)
				w.register("w1", e)
				e.publish(batch(ns([]uint64{1}, store("", "a"), c.root)))
				down := child
				down.Hashes, down.Parent = []uint64{2}, 1
				e.publish(batch(down)) // the child names no namespace and inherits its parent's
				for _, q := range [][2]string{{"", ""}, {"adapter-a", ""}, {"", "tenant-a"}, {"adapter-a", "tenant-a"}, {"", "tenant-b"}} {
					want := 0
					if q == [2]string{c.lora, c.salt} {
						want = 2
					}
					if got := w.scores(tokens("ab"), q[0], q[1])[h]; got != want {
						t.Errorf("lora %q salt %q: %d, want %d", q[0], q[1], got, want)
					}
				}
			})
		})
	}
}

func TestSGLangSalt(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		ev := store("", "ab")
		ev.Salt = "tenant-a"
		for _, f := range []encode.Format{encode.SGLangArray, encode.SGLangMap} {
			e.publish(encode.Append(nil, f, &encode.Batch{Time: 1, Rank: -1, Events: []encode.Event{ev}}))
		}
		w.want("ab", 0)
		equal(t, "salted", w.scores(tokens("ab"), "", "tenant-a")[catalog.Holder{Worker: "w1"}], 2)
	})
}

// The registered adapter and salt apply to events that name none.
func TestRegisteredNamespace(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, Lora: "l", Salt: "s"})
		named := store("", "x")
		named.LoraName = "other"
		e.publish(batch(store("", "ab"), named))
		h := catalog.Holder{Worker: "w1"}
		w.want("ab", 0)
		equal(t, "default", w.scores(tokens("ab"), "l", "s")[h], 2)
		equal(t, "named", w.scores(tokens("x"), "other", "s")[h], 1)
	})
}

// The blocks of an adapter that is known only by its ID must not count for the base model.
func TestLoraNumberOnly(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		ev := store("", "ab")
		ev.LoraID = 7
		e.publish(encode.Append(nil, encode.VLLM091, &encode.Batch{Time: 1, Events: []encode.Event{ev, store("", "x")}}))
		w.want("ab", 0, "x", 1)
		e.publish(encode.Append(nil, encode.VLLM091, &encode.Batch{Time: 1, Events: []encode.Event{remove("a", "ab")}}))
		equal(t, "held", w.source("w1").Ranks[0].Translator.Mapped, 1)
	})
}

// Images and prompt embeddings are hashed with their block. The salt goes into the namespace seed instead.
func TestMultimodalBlocks(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		ev := store("", "abc")
		ev.ExtraKeys = [][]encode.Key{
			{{Text: "img-0", HasOffset: true, Offset: -2}, {Text: "tenant-a"}},
			{{Text: "img-1", HasOffset: true}},
			{{Bytes: []byte{1, 2, 3, 4}}},
		}
		e.publish(batch(ev))
		seed := blockhash.NamespaceSeed("", "tenant-a")
		locals := blockhash.Content{
			Tokens: tokens("abc"), BlockSize: testBlock, Window: testBlock,
			Multimodal: []blockhash.Item{
				{Block: 0, Hash: blockhash.ItemHash([]byte("img-0"))}, {Block: 1, Hash: blockhash.ItemHash([]byte("img-1"))},
				{Block: 2, Hash: blockhash.ItemHash([]byte{1, 2, 3, 4})},
			},
		}.AppendLocals(nil, seed)
		equal(t, "with its images", w.depth(locals), 3)
		w.want("abc", 0)
		// After the first block, a plain text is an old engine's image identifier and never a salt.
		next := store("abc", "de")
		next.ExtraKeys = [][]encode.Key{nil, {{Text: "img-2"}}}
		e.publish(batch(next))
		locals = blockhash.Content{
			Tokens: tokens("de"), BlockSize: testBlock, Window: testBlock,
			Multimodal: []blockhash.Item{{Block: 1, Hash: blockhash.ItemHash([]byte("img-2"))}},
		}.AppendLocals(locals, seed)
		equal(t, "with the next image", w.depth(locals), 5)
	})
}

// The hash of an EAGLE page covers one extra token, and Manager.Bigram reports that for queries.
func TestBigrams(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		equal(t, "before", w.m.Bigram(1), false)
		ev := store("", "ab")
		ev.Bigram = true
		ev.Tokens = append(ev.Tokens, 99)
		e.publish(encode.Append(nil, encode.SGLangMap, &encode.Batch{Time: 1, Rank: -1, Events: []encode.Event{ev}}))
		equal(t, "after", w.m.Bigram(1), true)
		locals := blockhash.Content{Tokens: ev.Tokens, BlockSize: testBlock, Window: testBlock + 1}.AppendLocals(nil, blockhash.Seed)
		equal(t, "depth", w.depth(locals), 2)
	})
}

// A rejected event does not affect the other events of its batch.
func TestRejectedEvents(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(store("", letters(20))))
		twice := store("", "xyx")
		twice.Hashes[2] = twice.Hashes[0] // dynamo#6569
		self := store("q", "r")
		self.Hashes[0] = self.Parent // sglang#13488
		e.publish(batch(twice, store(letters(20), "u"), self))
		w.want(letters(21), 21, "xyx", 0)
		n := w.source("w1").Ranks[0].Counters
		equal(t, "rejected", n.Events[event.Stored][Rejected], 2)
		equal(t, "incarnations", w.renewalRequests, 0)
	})
}

// llm-d-kv-cache#347: blocks whose parents arrived by KV transfer, without an event, are orphans and do not count.
func TestOrphansAreShown(t *testing.T) {
	run(t, nil, func(w *world) {
		e, o := w.engine("e1", false), w.engine("e2", false)
		w.register("w1", e)
		w.register("w2", o)
		o.publish(batch(store("", "ab")))
		e.publish(batch(store("ab", "cd")))
		w.want("abcd", 0, "cd", 0)
		equal(t, "w2", w.score("abcd", "w2"), 2)
		r := w.source("w1").Ranks[0]
		equal(t, "orphans", r.Translator.Orphans, 2)
		equal(t, "events", r.Counters.Events[event.Stored][Orphaned], 1)
		e.publish(batch(remove("zz")))
		equal(t, "unknown removals", w.source("w1").Ranks[0].Counters.Events[event.Removed][UnknownBlock], 1)
	})
}

// The ranks of one source share an orphan budget. Exhausting it does not affect other workers.
func TestOrphanBytes(t *testing.T) {
	little := func(c *Config, _ *Deps) { c.OrphanBytes = 20_000 }
	run(t, []option{little}, func(w *world) {
		bad, good := w.engine("bad", false), w.engine("good", false)
		w.register("bad", bad, 0, 1)
		w.register("good", good)
		good.publish(batch(store("zz", "a"), store("zz", "b")))
		for i := range 100 {
			for rank := range int64(2) {
				bad.publish(rankBatch(rank, store(fmt.Sprint(i), "abc")))
			}
		}
		ranks := w.source("bad").Ranks
		for _, r := range ranks {
			if r.Counters.OrphansLost == 0 || r.Translator.Orphans+r.Counters.OrphansLost != 300 {
				t.Errorf("rank %d: %d blocks wait, %d were lost", r.Rank, r.Translator.Orphans, r.Counters.OrphansLost)
			}
		}
		if n := ranks[0].Translator.OrphanBytes + ranks[1].Translator.OrphanBytes; n == 0 || n > 50_000 {
			t.Errorf("%d bytes wait", n)
		}
		r := w.source("good").Ranks[0]
		equal(t, "orphans of the good worker", r.Translator.Orphans, 2)
		equal(t, "lost ones", r.Counters.OrphansLost, 0)
	})
}

// depth returns the device score of w1 for local hashes.
func (w *world) depth(locals []uint64) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := w.index.NewReader()
	defer r.Close()
	var s reference.Scores
	reference.Match(r, indexer.Query{Group: 1, Locals: locals, Partition: indexer.PartitionID(w.m.cfg.Layout.Partition(1, locals[0]))}, &s)
	for _, row := range s.Rows {
		return int(row.Depth)
	}
	return 0
}

// llm-d-inference-sim sends parent 0 for a first block. For a publisher that numbers its hashes from 0, parent 0
// is a real block.
func TestParentZero(t *testing.T) {
	belowZero := func(parent, blocks string) encode.Event {
		ev := store(parent, blocks)
		ev.HasParent, ev.Parent = true, 0
		return ev
	}
	zero, removeZero := store("", "a"), remove("a")
	zero.Hashes[0], removeZero.Hashes[0] = 0, 0
	for name, c := range map[string]struct {
		events []encode.Event
		want   []any
	}{
		"never stored": {[]encode.Event{belowZero("", "ab"), store("ab", "c"), belowZero("", "xy")}, []any{"abc", 3, "xy", 2}},
		"stored":       {[]encode.Event{zero, belowZero("a", "bc")}, []any{"abc", 3, "bc", 0}},
		"removed":      {[]encode.Event{zero, removeZero, belowZero("a", "bc")}, []any{"abc", 0, "bc", 0}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", false)
				w.register("w1", e)
				e.publish(batch(c.events...))
				w.want(c.want...)
			})
		})
	}
}
