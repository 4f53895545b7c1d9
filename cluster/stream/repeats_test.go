package stream

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// runRepeated starts with a prompt abc that was stored twice, between descendants in its own run and in another.
// No hash scheme reproduces the hashes, and no healer runs.
func runRepeated(t *testing.T, test func(w *world, x *fakeOwners, e *mockEngine)) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(fullStore("", "abc"), fullStore("abc", "de")))
		e.publish(batch(fullStore("abcd", "x")))
		e.publish(batch(fullStore("", "abc")))
		w.wantDoubts("while the blocks are indexed", 0)
		test(w, x, e)
	})
}

func TestLaterStoreProvesASecondCopy(t *testing.T) {
	for _, parent := range []string{"abc", "abcde", "abcdx"} {
		t.Run(parent, func(t *testing.T) {
			runRepeated(t, func(w *world, _ *fakeOwners, e *mockEngine) {
				w.wait(time.Hour)
				e.publish(batch(fullRemove("abc", "ab", "a")))
				w.wantDoubts("after the first removal", catalog.DoubtUncertainCopies)
				w.want("abc", 0)
				e.publish(batch(fullStore(parent, "y")))
				w.want(parent+"y", len(parent)+1, "abcde", 5)
				w.wantDoubts("after the proof", 0)
				e.publish(batch(fullRemove("abc", "ab", "a")))
				w.want("abc", 0)
				w.wantDoubts("after the second removal", 0)
			})
		})
	}
}

func TestStoreProvesOnlyItsAncestors(t *testing.T) {
	runRepeated(t, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(fullRemove("abc", "ab", "a")))
		e.publish(batch(on("CPU", fullStore("abcde", "z")), fullStore("", "mn"), fullStore("mn", "o")))
		w.want("abc", 0)
		e.publish(batch(fullStore("ab", "y")))
		w.want("aby", 3, "abc", 2)
		w.wantDoubts("c is unproved", catalog.DoubtUncertainCopies)
		e.publish(batch(fullRemove("abc")))
		w.wantDoubts("c is gone", 0)
	})
}

func TestDoubtAboutAReportEndsWithTheCache(t *testing.T) {
	runRepeated(t, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(fullRemove("abcdx", "abcde", "abcd", "abc", "ab", "a")))
		w.wantDoubts("evicted", catalog.DoubtUncertainCopies)
		for range 3 {
			w.replaceCache(e, "")
		}
		w.wantDoubts("replaced", 0)
		equal(t, "blocks that are still kept", w.source("w1").Ranks[0].Translator.Repeated, 0)
	})
}

func TestContinuedReportRaisesNoDoubt(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(fullStore("", "ab")))
		e.publish(batch(fullStore("", "ab"), fullStore("ab", "c")))
		e.publish(batch(fullRemove("abc", "ab", "a")))
		w.wantDoubts("evicted", 0)
	})
}

// reportAndEvict has a prompt stored, reported with and without a new block, and evicted.
func (w *world) reportAndEvict(e *mockEngine, p string) {
	e.publish(batch(fullStore("", p)))
	e.publish(batch(fullStore("", p), fullStore(p, "x")))
	e.publish(batch(fullStore("", p+"x")))
	w.wait(time.Second)
	e.publish(batch(fullRemove(p+"x", p)))
}

func TestEngineThatOnlyReportsHasNoDoubt(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		for _, p := range strings.Split("abcdefgh", "") {
			w.reportAndEvict(e, p)
			w.wantDoubts("after the prompt "+p, 0)
		}
		x.move(func() {})
		w.wantDoubts("after a failover", 0)
	})
}

func TestProvedCopyEndsTheBeliefInReports(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		w.reportAndEvict(e, "a")
		e.publish(batch(fullRemove("ax")))
		w.wantDoubts("a second removal", catalog.DoubtUncertainCopies)
		w.reportAndEvict(e, "b")
		w.wantDoubts("reports and copies", catalog.DoubtUncertainCopies)
		for _, p := range strings.Split("cdefgh", "") {
			w.reportAndEvict(e, p)
		}
		w.wantDoubts("only reports again", 0)
	})
}

// With asynchronous scheduling, one batch can have two chunks of a recomputed prompt.
func TestChunksOfASecondCopyAreNoReport(t *testing.T) {
	runRepeated(t, func(w *world, _ *fakeOwners, e *mockEngine) {
		e.publish(batch(fullStore("", "ab"), fullStore("ab", "c")))
		e.publish(batch(fullRemove("ab"), fullRemove("a")))
		w.wantDoubts("after the first removal", catalog.DoubtUncertainCopies)
	})
}

func TestSuccessorDoubtsRepeatedBlocks(t *testing.T) {
	runRepeated(t, func(w *world, x *fakeOwners, e *mockEngine) {
		x.move(func() {})
		w.wantDoubts("after the failover", catalog.DoubtUncertainCopies)
		w.replaceCache(e, "")
		w.wantDoubts("replaced", 0)
	})
}

// The owners' cursor precedes the store, so the successor gets it again, while its blocks are already indexed.
func TestReplayedRootStoreIsNoSecondCopy(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(fullStore("", "xy")))
		w.wait(2 * time.Second)
		e.publish(batch(fullStore("", "abc")))
		x.move(func() {})
		e.publish(batch(fullRemove("abc", "ab", "a")))
		w.wantDoubts("after the only copy was evicted", 0)
		w.want("abc", 0, "xy", 2)
	})
}

// The successor cannot see that the replayed store was a second one, so the cursor must say so before the next tick.
func TestFailoverRightAfterASecondCopy(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(fullStore("", "abc")))
		w.wait(2 * time.Second)
		e.publish(batch(fullStore("", "abc")))
		e.publish(batch(fullStore("abc", "d")))
		x.move(func() {})
		e.publish(batch(fullRemove("abc", "ab", "a")))
		w.wantDoubts("after the first copy was evicted", catalog.DoubtUncertainCopies)
	})
}

// The first successor replays a second copy, and fails before it has sent a cursor of its own.
func TestSecondCopyBetweenTwoFailovers(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(fullStore("", "abc")))
		w.wait(2 * time.Second)
		x.assign(false)
		w.settle()
		e.publish(batch(fullStore("", "abc")))
		e.publish(batch(fullStore("abc", "d")))
		x.assign(true)
		for i := 0; i < 1000 && w.score("abcd") < 4; i++ {
			w.wait(time.Millisecond)
		}
		w.want("abcd", 4)
		x.move(func() {})
		e.publish(batch(fullRemove("abc", "ab", "a")))
		w.wantDoubts("after the first copy was evicted", catalog.DoubtUncertainCopies)
	})
}

func TestProofOfAnotherCopyKeepsAnInheritedDoubt(t *testing.T) {
	runRepeated(t, func(w *world, x *fakeOwners, e *mockEngine) {
		x.move(func() {})
		e.publish(batch(fullStore("", "mn")))
		e.publish(batch(fullStore("", "mn")))
		e.publish(batch(fullRemove("mn", "m")))
		e.publish(batch(fullStore("mn", "o")))
		w.want("mno", 3)
		w.wantDoubts("abc may still have two copies", catalog.DoubtUncertainCopies)
	})
}

// These streams of vLLM repeat prompts with prompt_logprobs. Without no_full_reports, each score is exact or in doubt.
func TestRecordedCopiesAreExactOrInDoubt(t *testing.T) {
	for _, name := range []string{"vllm-min-logprobs-no-reports", "vllm-logprobs-no-reports"} {
		steps, err := recorded.Load(name)
		if err != nil {
			t.Fatal(err)
		}
		run(t, nil, func(w *world) {
			e := w.engine("e1", true)
			w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, ReplayEndpoint: e.replay, BlockSize: recorded.BlockSize})
			low := 0
			for i, s := range steps {
				for _, payload := range s.Batches {
					e.publish(payload)
				}
				w.wait(250 * time.Millisecond)
				got := recorded.BlockSize * w.scores(s.Tokens, s.Lora, s.Salt)[catalog.Holder{Worker: "w1"}]
				if got > s.Truth || got < s.Truth && w.doubts() != catalog.DoubtUncertainCopies {
					t.Errorf("%s, request %d: score %d with the doubts %q, the engine has %d", name, i, got, w.doubts(), s.Truth)
				}
				if got < s.Truth {
					low++
				}
			}
			t.Logf("%s: %d of %d scores are too low", name, low, len(steps))
		})
	}
}

// copyCache is an engine that holds physical copies of blocks, and evicts the oldest prompt's from its end.
type copyCache struct {
	copies map[string]int // by path
	stored [][]string     // the paths of each store, oldest first
}

func (c *copyCache) hit(prompt string) (n int) {
	for n < len(prompt) && c.copies[prompt[:n+1]] > 0 {
		n++
	}
	return n
}

// compute stores the blocks of a prompt from a position on.
func (c *copyCache) compute(prompt string, from int) encode.Event {
	var paths []string
	for n := len(prompt); n > from; n-- {
		c.copies[prompt[:n]]++
		paths = append(paths, prompt[:n])
	}
	c.stored = append(c.stored, paths)
	return fullStore(prompt[:from], prompt[from:])
}

func (c *copyCache) evict() encode.Event {
	paths := c.stored[0]
	c.stored = c.stored[1:]
	for i, path := range paths {
		if c.copies[path] == 1 && c.copies[path+"a"]+c.copies[path+"b"] > 0 { // engines evict leaves first
			c.stored = append(c.stored, paths[i:])
			return fullRemove(paths[:i]...)
		}
		c.copies[path]--
	}
	return fullRemove(paths...)
}

// With recomputations and reports in any order, no score is too high, and a prompt is exact right after its store.
func TestRandomCopiesAndReports(t *testing.T) {
	for seed := range uint64(130) {
		run(t, nil, func(w *world) {
			rng := rand.New(rand.NewPCG(seed, 7))
			e := w.engine("e1", true)
			w.register("w1", e)
			e.publish(batch(fullStore("", strings.Repeat("z", 20)))) // as in an engine, most blocks have one copy
			c := copyCache{copies: map[string]int{}}
			for range 150 {
				prompt := ""
				for range 1 + rng.IntN(5) {
					prompt += string(rune('a' + rng.IntN(2)))
				}
				hit := c.hit(prompt)
				stores := true
				switch kind := rng.IntN(4); {
				case kind == 0:
					e.publish(batch(c.compute(prompt, 0)))
				case hit < len(prompt):
					e.publish(batch(c.compute(prompt, hit)))
				case kind == 1:
					e.publish(batch(fullStore("", prompt)))
				default:
					stores = false
				}
				if got, want := w.score(prompt), c.hit(prompt); got > want || stores && got != want {
					t.Errorf("seed %d: %s scores %d, the engine has %d", seed, prompt, got, want)
					return
				}
				for i := 0; i < 3 && len(c.stored) > 8; i++ {
					e.publish(batch(c.evict()))
				}
			}
		})
	}
}
