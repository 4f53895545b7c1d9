package stream

import (
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// windowStore is a store of group 1, whose window is two blocks.
func windowStore(parent, blocks string) encode.Event {
	ev := of(1, "sliding_window", store(parent, blocks))
	ev.SlidingWindow = 2 * testBlock
	return ev
}

func windowRemove(paths ...string) encode.Event { return of(1, "", remove(paths...)) }

// doubled returns a store of a group whose blocks are twice as large as the registered ones.
func doubled(group int64, kind, parent, blocks string) encode.Event {
	ev := of(group, kind, store(parent, blocks))
	var ends []uint64
	for i := 1; i < len(ev.Hashes); i += 2 {
		ends = append(ends, ev.Hashes[i])
	}
	ev.Hashes, ev.BlockSize = ends, 2*testBlock
	return ev
}

func (w *world) wantResumable(path string, want int) {
	w.t.Helper()
	w.wait(0)
	if got, _ := w.reusable(w.locals(path)); got != want {
		w.t.Errorf("%s scores %d blocks, want %d", path, got, want)
	}
}

func (w *world) warnings() string { return strings.Join(w.source("w1").Ranks[0].Warnings, "\n") }

// A report can list only what the engine could have hit. Otherwise the events are equal, and so are those of a
// request with prompt_logprobs.
func TestRootStoreIsCountedOnlyIfItsWindowWasGone(t *testing.T) {
	for _, failover := range []bool{false, true} {
		for evicted, want := range map[string]int{"abcd": 2, "ab": 0} {
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				w.register("w1", e)
				w.settle()
				for range 2 { // an uncounted store elsewhere must not cost the proof
					e.publish(batch(fullStore("", "x"), windowStore("", "x")))
				}
				e.publish(batch(fullStore("", "abcd"), windowStore("", "abcd")))
				e.publish(batch(windowRemove("a", evicted)))
				if failover {
					w.settle()
					x.move(func() {})
				}
				e.publish(batch(fullStore("", "abcd"), windowStore("", "abcd")))
				w.wantResumable("ab", want)
				e.publish(batch(fullRemove("abcd", "abc", "ab", "a")))
				w.wantResumable("abcd", 2*want)
			})
		}
	}
}

// A DFlash drafter hits without its window.
func TestContinuedReportWithoutItsWindowRaisesNoCount(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		e.publish(batch(fullStore("", "ab"), windowStore("", "ab"), windowRemove("a", "ab")))
		e.publish(batch(fullStore("", "ab"), windowStore("", "ab"), fullStore("ab", "cd"), windowStore("ab", "cd")))
		e.publish(batch(fullStore("", "ab"), windowStore("", "ab")))
		w.wantResumable("ab", 0)
		w.wantResumable("abcd", 4)
		e.publish(batch(fullRemove("a")))
		w.wantResumable("abcd", 0)
	})
}

// One request recomputes a short prompt whose window was gone, and a second hits it in the same batch. These are
// also the events of a drafter's report, so the window is not credited. Its eviction proves that it was stored.
func TestRecomputationThatLooksLikeADraftersReport(t *testing.T) {
	const warning = "DFlash drafter"
	recompute := func(path string) []encode.Event { return []encode.Event{fullStore("", path), windowStore("", path)} }
	for name, c := range map[string]struct {
		noReports bool
		later     []encode.Event
		exact     bool
	}{
		"evicted":         {later: []encode.Event{windowRemove("a")}, exact: true},
		"no full reports": {noReports: true, exact: true},
		"not evicted":     {},
		// The eviction may be that of the later store.
		"stored again and evicted": {later: append(recompute("a"), windowRemove("a"))},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e1", false)
				w.registerAs(catalog.Registration{Worker: "w1", Endpoint: e.endpoint, NoFullReports: c.noReports})
				e.publish(batch(append(recompute("a"), recompute("x")...)...))
				e.publish(batch(windowRemove("a", "x")))
				e.publish(batch(append(recompute("a"), fullStore("a", "bc"), windowStore("a", "bc"))...))
				w.wantResumable("a", map[bool]int{true: 1}[c.noReports])
				w.wantResumable("abc", 3)
				e.publish(batch(c.later...))
				e.publish(batch(recompute("x")...))
				w.wantResumable("x", map[bool]int{true: 1}[c.exact])
				w.settle()
				equal(t, "warning", strings.Contains(w.warnings(), warning), !c.exact)
			})
		})
	}
}

// The successor either begins after the last batch, or replays batches that the owners have applied.
func TestStateThatOutlivesItsBlockSurvivesAMove(t *testing.T) {
	mamba := func(parent, blocks string) encode.Event {
		ev := of(1, "mamba", store(parent, blocks))
		ev.Hashes = ev.Hashes[len(ev.Hashes)-1:]
		return ev
	}
	for _, replays := range []bool{false, true} {
		runWithOwners(t, nil, func(w *world, x *fakeOwners) {
			e := w.engine("e1", true)
			w.register("w1", e)
			w.settle()
			incarnation := w.incarnation("w1", 0)
			e.publish(batch(mamba("", "ab"), fullStore("", "ab")))
			w.settle()
			e.publish(batch(mamba("ab", "cdef"), fullStore("ab", "cdef")))
			e.publish(batch(fullRemove("abcdef"), fullRemove("abcde")))
			w.wantResumable("abcdef", 2)
			if !replays {
				w.settle()
			}
			x.move(func() {})
			e.publish(batch(mamba("abcd", "efg"), fullStore("abcd", "efg")))
			w.wantResumable("abcdef", 6)
			e.publish(batch(of(1, "", remove("abcdef"))))
			w.wantResumable("abcdef", 2)
			equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
		})
	}
}

// Release 0.4 tracked only the windows of the registered block size.
func TestGroupThatThePredecessorIgnoredIsALoss(t *testing.T) {
	for _, known := range []bool{false, true} {
		runWithOwners(t, nil, func(w *world, x *fakeOwners) {
			e := w.engine("e1", true)
			w.register("w1", e)
			w.settle()
			first := []encode.Event{fullStore("", "ab"), windowStore("", "ab")}
			if known {
				first = append(first, doubled(2, "full_attention", "", "ab"))
			}
			e.publish(batch(first...))
			e.publish(batch(fullRemove("z")))
			w.settle()
			x.move(func() {})
			e.publish(batch(fullStore("", "xy"), windowStore("", "xy"), doubled(2, "full_attention", "", "xy")))
			w.wantResumable("xy", 2)
			equal(t, "loss", strings.Contains(w.source("w1").Ranks[0].LastError, "did not track"), !known)
		})
	}
}

func TestSeveralFullAttentionSizesWithoutTheRegisteredOneNameTheRemedy(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		large, partial := doubled(2, "full_attention", "", "abcd"), fullStore("abcd", "e")
		large.Hashes, large.BlockSize = large.Hashes[1:], 4*testBlock
		e.publish(batch(windowStore("", "abcd"), doubled(0, "full_attention", "", "abcd"), large, partial))
		w.settle()
		if r := w.source("w1").Ranks[0]; !strings.Contains(w.warnings(), "register them with --block-size") || r.Counters.Orphaned > 0 {
			t.Errorf("%d orphans; warnings: %s", r.Counters.Orphaned, w.warnings())
		}
	})
}

func TestSmallerWindowBesideMambaIsTheReasonForLowScores(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		half := store("a", "b")
		half.BlockSize, half.Tokens = testBlock/2, half.Tokens[:testBlock/2]
		window := of(2, "sliding_window", half)
		window.SlidingWindow = testBlock
		e.publish(batch(of(1, "mamba", store("", "a")), fullStore("", "a"), window, of(0, "full_attention", half)))
		if text := w.warnings(); !strings.Contains(text, "smaller blocks than the Mamba layers") || strings.Contains(text, "--prefix-match-unit") {
			t.Errorf("warnings: %s", text)
		}
	})
}
