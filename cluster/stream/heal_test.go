package stream

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// runHealing runs a test with the healer. query passes a prompt to the healer and waits for its effect.
func runHealing(t *testing.T, opts []option, test func(w *world, query func(Prompt))) {
	t.Helper()
	run(t, opts, func(w *world) { withHealer(w, test) })
}

func withHealer(w *world, test func(w *world, query func(Prompt))) {
	prompts := make(chan Prompt, 1)
	ctx, cancel := context.WithCancel(w.t.Context())
	defer cancel()
	go w.m.Heal(ctx, HealDeps{
		Prompts: func(context.Context, []indexer.GroupID) []Prompt {
			select {
			case p := <-prompts:
				return []Prompt{p}
			default:
				return nil
			}
		},
		DumpSlot: func(ctx context.Context, g indexer.GroupID, s indexer.Slot, _ uint64, visit func(indexer.Extent) error) error {
			for p := range indexer.PartitionID(8) {
				if err := w.index.Dump(ctx, g, p, s, visit); err != nil {
					return err
				}
			}
			return nil
		},
	})
	test(w, func(p Prompt) {
		p.Group = 1
		prompts <- p
		w.wait(500 * time.Millisecond)
		select {
		case <-prompts: // no stream is healing, so it was not sampled
		default:
		}
	})
}

// lateEngine returns an engine without replay that has published a batch before it is registered.
func (w *world) lateEngine(name string) *mockEngine {
	e := w.engine(name, false)
	e.next = 1
	return e
}

func TestCompleteStreamIsNotHealed(t *testing.T) {
	runHealing(t, nil, func(w *world, query func(Prompt)) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(vllmStore("abcd", "0", "")))
		query(Prompt{Tokens: tokens("abcd")})
		w.want("abcd", 0)
	})
}

// pickled returns the hash of a path's last block under vLLM's default scheme.
func pickled(path, seed, salt string) uint64 {
	return enginehash.AppendPickled(nil, seed, salt, tokens(path), testBlock)[len(path)-1]
}

// vllmStore returns a store of a path's last block, with vLLM's hashes.
func vllmStore(path, seed, salt string) encode.Event {
	parent := path[:len(path)-1]
	ev := store(parent, path[len(parent):])
	ev.Hashes[0], ev.Parent = pickled(path, seed, salt), pickled(parent, seed, salt)
	return ev
}

func vllmRemove(medium, path string) encode.Event {
	return encode.Event{Kind: event.Removed, Medium: medium, Group: -1, Hashes: []uint64{pickled(path, "0", "")}}
}

func TestHealFromQueriedTokens(t *testing.T) {
	runHealing(t, nil, func(w *world, query func(Prompt)) {
		e := w.lateEngine("e1")
		w.register("w1", e)
		e.publish(batch(vllmStore("abcd", "0", ""), vllmStore("xyz", "0", "tenant")))
		query(Prompt{Tokens: tokens("abcq")})
		w.want("abcd", 4)
		query(Prompt{Tokens: tokens("xy"), Salt: "tenant"})
		w.want("xyz", 0)
		equal(t, "salted score", w.scores(tokens("xyz"), "", "tenant")[catalog.Holder{Worker: "w1"}], 3)
		equal(t, "healed", w.source("w1").Ranks[0].Counters.Healed, 5)

		e.publish(batch(vllmRemove("GPU", "ab")))
		w.want("abcd", 1)
		e.publish(batch(vllmStore("abce", "0", ""))) // proves that a second physical copy of ab was resident
		w.want("abce", 4, "abcd", 4)
	})
}

func TestHealClaimsOnlyWhatIsProved(t *testing.T) {
	orphan := vllmStore("abcd", "0", "")
	window := orphan
	window.Group, window.SpecKind = 1, "sliding_window"
	pageOnly := orphan
	var page enginehash.SGLang
	pageOnly.Hashes = []uint64{enginehash.FoldSGLang(page.Page(nil, orphan.Tokens))}
	otherLora := orphan
	otherLora.LoraName = "adapter"
	for name, c := range map[string]struct {
		events []encode.Event
		want   int
	}{
		"ancestor removed since": {[]encode.Event{orphan, vllmRemove("GPU", "ab")}, 1},
		"removed from the host":  {[]encode.Event{orphan, vllmRemove("CPU", "ab")}, 4},
		"cleared since":          {[]encode.Event{orphan, cleared()}, 0},
		"host store":             {[]encode.Event{on("CPU", orphan)}, 0},
		"window group":           {[]encode.Event{window}, 0},
		"hash without prefix":    {[]encode.Event{pageOnly}, 0},
		"other adapter":          {[]encode.Event{otherLora}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			runHealing(t, nil, func(w *world, query func(Prompt)) {
				e := w.lateEngine("e1")
				w.register("w1", e)
				e.publish(batch(vllmStore("mn", "0", ""))) // starts healing
				e.publish(batch(c.events...))
				query(Prompt{Tokens: tokens("abcd")})
				w.want("abcd", c.want)
			})
		})
	}
}

func TestHealFromAnotherWorker(t *testing.T) {
	runHealing(t, nil, func(w *world, _ func(Prompt)) {
		late, peer := w.lateEngine("e1"), w.engine("e2", false)
		w.register("w1", late)
		w.register("w2", peer)
		counted := store("", "p")
		counted.Hashes[0] = 7
		peer.publish(batch(store("", "abcx"), counted))
		below := store("p", "q")
		below.Parent = 7 // a hash that is a counter identifies a different block at each engine
		late.publish(batch(store("abc", "d"), below))
		w.settle()
		w.want("abcd", 4, "abcx", 3, "pq", 0)
	})
}

func TestHealFromOwnBlocksAfterLoss(t *testing.T) {
	for name, lose := range map[string]func(e *mockEngine){
		"gap":          func(e *mockEngine) { e.record(batch(remove("xy"))) },
		"reconnection": func(e *mockEngine) { e.disconnect(); e.connect() },
	} {
		t.Run(name, func(t *testing.T) {
			runHealing(t, nil, func(w *world, _ func(Prompt)) {
				e := w.engine("e1", false)
				w.register("w1", e)
				e.publish(batch(store("", "abc"), store("", "xy")))
				lose(e)
				e.publish(batch(store("abc", "d")))
				w.want("xy", 0)
				w.settle()
				w.want("abcd", 4, "xy", 0)
			})
		})
	}
}

func TestHealFromOwnBlocksAfterBufferRollover(t *testing.T) {
	runHealing(t, nil, func(w *world, _ func(Prompt)) {
		e := w.engine("e1", true)
		e.size = 1
		w.register("w1", e)
		e.publish(batch(store("", "abc"), store("", "xy")))
		e.disconnect()
		e.record(batch(remove("x", "xy")))
		e.record(batch(store("abc", "d")))
		e.connect()
		w.settle()
		w.want("abcd", 4, "xy", 0)
	})
}

func TestHealAcrossFailovers(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		withHealer(w, func(w *world, query func(Prompt)) {
			e := w.engine("e1", true)
			e.size = 2
			w.register("w1", e)
			e.publish(batch(store("", "abc"), store("", "xy")))
			w.wait(2 * time.Second)
			x.move(func() { // the inherited blocks are older than the replay buffer
				e.record(batch(remove("x", "xy")))
				e.record(batch())
				e.record(batch(store("abc", "d")))
			})
			w.want("abcd", 4, "xy", 0)

			w.wait(2 * time.Second)
			incarnation := w.incarnation("w1", 0)
			x.move(func() {})
			equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
			e.publish(batch(vllmStore("mno", "0", "")))
			query(Prompt{Tokens: tokens("mno")})
			w.want("mno", 3)
		})
	})
}

// A successor heals even if the cursors lack missedNote, which the first release never sets.
func TestSuccessorHealsWithoutMissedNote(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		withHealer(w, func(w *world, query func(Prompt)) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(store("", "xy")))
			w.wait(2 * time.Second)
			incarnation := w.incarnation("w1", 0)
			x.move(func() {})
			equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
			e.publish(batch(vllmStore("mno", "0", "")))
			query(Prompt{Tokens: tokens("mno")})
			w.want("mno", 3, "xy", 2)
		})
	})
}

func TestUnhealedNamesTheCause(t *testing.T) {
	for seed, want := range map[string]int{"": 0, "4000000000": 3} {
		runHealing(t, []option{func(c *Config, _ *Deps) { c.HashSeed = seed }}, func(w *world, query func(Prompt)) {
			e := w.lateEngine("e1")
			w.register("w1", e)
			e.publish(batch(vllmStore("abc", "4000000000", "")))
			if got := w.source("w1").Ranks[0].Unhealed; !strings.Contains(got, "no query with token_ids") {
				t.Errorf("before any query: %q", got)
			}
			query(Prompt{Tokens: tokens("abc")})
			w.wait(5 * time.Second)
			w.want("abc", want)
			if got := w.source("w1").Ranks[0].Unhealed; strings.Contains(got, "--engine-hash-seed") != (want == 0) {
				t.Errorf("seed %q: %q", seed, got)
			}
		})
	}
}

func TestPoolIsCreditedFromHashes(t *testing.T) {
	pooled := func(h uint64) encode.Event {
		return encode.Event{Kind: event.Stored, Medium: "cpu", Group: -1, Hashes: []uint64{h}}
	}
	runHealing(t, nil, func(w *world, query func(Prompt)) {
		master, worker := w.engine("master", false), w.engine("e2", false)
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: master.endpoint, EngineType: "Mooncake"})
		w.register("w2", worker)
		put := func(paths ...string) {
			for _, path := range paths {
				master.publish(batch(pooled(pickled(path, "0", ""))))
			}
		}
		put("abc", "a", "abcde", "ab")
		equal(t, "unresolved", w.source("w1").Ranks[0].Unresolved, 4)
		query(Prompt{Tokens: tokens("abcdef")})
		equal(t, "with a hole", w.tier("abcdef", indexer.Host), 3)
		put("abcd")
		query(Prompt{Tokens: tokens("abcdef")})
		equal(t, "hole filled", w.tier("abcdef", indexer.Host), 5)
		w.want("abcdef", 0)
		master.publish(batch(vllmRemove("cpu", "ab")))
		equal(t, "after a removal", w.tier("abcdef", indexer.Host), 1)
		put("ab")
		w.settle()
		equal(t, "stored again", w.tier("abcdef", indexer.Host), 5)

		worker.publish(batch(store("", "xyz")))
		master.publish(batch(pooled(hash("x")), pooled(hash("xy")), pooled(hash("xyz")), on("cpu", remove("xyz"))))
		w.wait(ingest.MaxDumpDelay)
		equal(t, "through another worker", w.tier("xyz", indexer.Host), 2)
	})
}

func TestHealRecordedEngines(t *testing.T) {
	const from = 20 // the first request after the fault
	for _, c := range []struct {
		name          string
		late, queries bool
	}{
		{"vllm-chat", true, true},
		{"vllm-chat", false, false},
		{"vllm-concurrent", true, true},
		{"sglang-chat", true, true},
		{"sglang-salt-lora", true, true},
	} {
		steps, err := recorded.Load(c.name)
		if err != nil {
			t.Fatal(err)
		}
		runHealing(t, nil, func(w *world, query func(Prompt)) {
			e := w.engine("e1", false)
			w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, BlockSize: recorded.BlockSize, CountCopies: c.name[0] == 'v'})
			low := 0
			for i, s := range steps {
				for _, b := range s.Batches {
					if i == from-1 || i < from && c.late {
						e.record(b)
					} else {
						e.publish(b)
					}
				}
				w.wait(100 * time.Millisecond)
				got := recorded.BlockSize * w.scores(s.Tokens, s.Lora, s.Salt)[catalog.Holder{Worker: "w1"}]
				if i >= from && got > s.Truth {
					t.Errorf("%+v, request %d: score %d, the engine has %d", c, i, got, s.Truth)
				} else if i >= from && got < s.Truth && s.Lora == "" { // LoRA hashes include data that queries lack
					low++
				}
				if c.queries {
					query(Prompt{Tokens: s.Tokens, Lora: s.Lora, Salt: s.Salt})
				}
			}
			t.Logf("%+v: %d of %d too low", c, low, len(steps)-from)
			if low > 20 { // each conversation misses about once; 5 % of 400 requests
				t.Errorf("%+v: %d scores too low", c, low)
			}
		})
	}
}

// vllmRoot returns a store of a whole path, with vLLM's hashes.
func vllmRoot(path, seed string) encode.Event {
	ev := store("", path)
	ev.Hashes = enginehash.AppendPickled(nil, seed, "", ev.Tokens, testBlock)
	return ev
}

func TestHealFindsEachEnginesSeed(t *testing.T) {
	runHealing(t, nil, func(w *world, query func(Prompt)) {
		stores := map[string][]encode.Event{
			"common":  {vllmStore("abcd", "42", "")},
			"small":   {vllmStore("abcd", "777", "")},
			"larger":  {vllmRoot("xy", "3999"), vllmStore("abcd", "3999", "")},
			"default": {vllmStore("abcd", enginehash.DefaultSeed, "")},
			"salted":  {vllmStore("abcd", "7", "tenant")},
		}
		for name, events := range stores {
			e := w.lateEngine(name)
			w.register(name, e)
			e.publish(batch(events...))
		}
		for _, salt := range []string{"", "tenant"} {
			query(Prompt{Tokens: tokens("abcq"), Salt: salt})
			w.settle()
		}
		for name := range stores {
			salt := map[string]string{"salted": "tenant"}[name]
			equal(t, name, w.scores(tokens("abcd"), "", salt)[catalog.Holder{Worker: name}], 4)
		}
	})
}

func TestPoolTakesTheSeedOfItsEngines(t *testing.T) {
	runHealing(t, nil, func(w *world, query func(Prompt)) {
		master, worker := w.engine("master", false), w.engine("e2", false)
		w.registerAs(catalog.Registration{Worker: "w1", Endpoint: master.endpoint, EngineType: "Mooncake"})
		w.register("w2", worker)
		worker.publish(batch(vllmRoot("xy", "42")))
		for _, h := range vllmRoot("abc", "42").Hashes {
			master.publish(batch(encode.Event{Kind: event.Stored, Medium: "cpu", Group: -1, Hashes: []uint64{h}}))
		}
		w.settle()
		query(Prompt{Tokens: tokens("abc")})
		equal(t, "the pool's score", w.tier("abc", indexer.Host), 3)
	})
}

// lastWindow returns what a window-only model announces of a path: all its tokens, and the hashes of the last window.
func lastWindow(path string) encode.Event {
	ev := vllmRoot(path, enginehash.DefaultSeed)
	ev.Hashes = ev.Hashes[len(path)-2:]
	ev.Group, ev.SpecKind, ev.SlidingWindow = 0, "sliding_window", 2*testBlock
	return ev
}

func TestWindowOnlyModelIsPlacedAfterAnIdlePeriod(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		withHealer(w, func(w *world, query func(Prompt)) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(lastWindow("abcde")))
			query(Prompt{Tokens: tokens("abcde")})
			serve := func(path string) {
				w.wait(6 * time.Minute)
				query(Prompt{Tokens: tokens(path)})
				e.publish(batch(lastWindow(path)))
				w.settle()
				device, _ := w.reusable(w.locals(path))
				equal(t, path, device, len(path))
			}
			serve("fghij")
			x.move(func() {})
			serve("klmno")
		})
	})
}

// storeBelowEvicted has an engine break the prefix order. The path "abc" is then known to the healer, but evicted.
func storeBelowEvicted(e *mockEngine) {
	e.publish(batch(vllmRoot("abc", "0")))
	e.publish(batch(vllmRemove("GPU", "abc"), vllmRemove("GPU", "ab"), vllmRemove("GPU", "a")))
	e.publish(batch(vllmStore("abcd", "0", "")))
}

func TestSuccessorDoesNotHealEvictedAncestors(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		withHealer(w, func(w *world, query func(Prompt)) {
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(store("", "xy")))
			w.wait(2 * time.Second)
			storeBelowEvicted(e)
			for range 2 {
				w.wait(2 * time.Second)
				x.move(func() {})
			}
			e.publish(batch(vllmStore("abce", "0", "")))
			query(Prompt{Tokens: tokens("abce")})
			w.want("abce", 0, "xy", 2)
		})
	})
}

func TestHandoverCarriesTheBrokenOrder(t *testing.T) {
	runHandovers(t, func(w *world, h *handoverLog) {
		withHealer(w, func(w *world, query func(Prompt)) {
			e := w.engine("e1", false)
			w.register("w1", e)
			e.publish(batch(store("", "xy")))
			storeBelowEvicted(e)
			at := h.commit(false, state.HandoverSubscribed, state.Position{}).Position
			h.commit(false, state.HandoverRelease, at)
			h.commit(true, state.HandoverOffer, state.Position{})
			h.commit(true, state.HandoverRelease, at)
			h.commit(true, 0, state.Position{})
			e.publish(batch(vllmStore("abce", "0", ""), store("xy", "z")))
			query(Prompt{Tokens: tokens("abce")})
			w.want("abce", 0, "xyz", 3)
			equal(t, "new incarnations", w.renewals, 0)
		})
	})
}

// The parent of an orphan may also be in a store that the node could not read.
func TestSkippedStoreIsNoBrokenOrder(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		withHealer(w, func(w *world, query func(Prompt)) {
			e := w.engine("e1", true)
			w.register("w1", e)
			short := vllmRoot("abc", "0")
			short.Tokens = short.Tokens[1:]
			e.publish(batch(short))
			e.publish(batch(vllmStore("abcd", "0", "")))
			w.wait(2 * time.Second)
			x.move(func() {})
			e.publish(batch(vllmStore("abce", "0", "")))
			query(Prompt{Tokens: tokens("abce")})
			w.want("abce", 4)
		})
	})
}
