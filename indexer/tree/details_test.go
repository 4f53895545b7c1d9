package tree

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// randomPath returns one of a few paths that often share a prefix.
func randomPath(rng *rand.Rand) []uint64 {
	locals := make([]uint64, 1+rng.IntN(14))
	for i := range locals {
		locals[i] = uint64(10*i + rng.IntN(9)/8)
	}
	return locals
}

// randomHoldings is a frame that holds a path with holes in every tier.
func randomHoldings(rng *rand.Rand, h indexer.Header, anchor uint64) indexer.Frame {
	var b indexer.FrameBuilder
	b.Reset(h)
	held := randomPath(rng)
	locals, engines := b.Store(indexer.Device, 0, 0, indexer.Parent{Anchor: anchor}, len(held))
	copy(locals, held)
	copy(engines, held)
	for tier := indexer.Host; tier < indexer.NumTiers; tier++ {
		percent := []int{0, 30, 90}[rng.IntN(3)]
		for i := range held {
			if rng.IntN(100) < percent {
				b.Claim(tier, indexer.MakeRange(0, i, 1))
			}
		}
	}
	percent := 10 * rng.IntN(4)
	for i := range held {
		if rng.IntN(100) < percent {
			b.Drop(indexer.Device, indexer.MakeRange(0, i, 1))
		}
	}
	return b.Frame()
}

// maxRandomSlots bounds the slots of a group in eachRandomQuery. Their numbers are multiples of 5.
const maxRandomSlots = 24

// eachRandomQuery fills groups with random holdings in both trees, and calls check with queries for them.
func eachRandomQuery(t *testing.T, check func(r *Reader, q indexer.Query)) {
	x, err := Open(Config{Lanes: 2})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	rng := rand.New(rand.NewPCG(6, 17))
	w := x.NewWriter()
	defer w.Close()
	r := x.NewReader().(*Reader)
	defer r.Close()
	const groups = 300
	anchors := []uint64{0, indexer.HybridAnchor}
	for g := range indexer.GroupID(groups) {
		for slot := range indexer.Slot(1 + rng.IntN(maxRandomSlots)) {
			if err := w.Write(randomHoldings(rng, indexer.Header{Group: g, Slot: 5 * slot}, anchors[slot%2])); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := w.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	for g := range indexer.GroupID(groups) {
		for i := range 6 {
			check(r, indexer.Query{Group: g, Anchor: anchors[i%2], Locals: randomPath(rng)})
		}
	}
}

func sorted(r *reference.Result) *reference.Result {
	slices.SortFunc(r.Rows, func(a, b reference.Row) int { return cmp.Compare(a.Slot, b.Slot) })
	slices.SortFunc(r.Tiers, func(a, b reference.TierRow) int { return cmp.Compare(a.Slot, b.Slot) })
	slices.SortFunc(r.Own, func(a, b reference.TierRow) int { return cmp.Compare(a.Slot, b.Slot) })
	slices.SortFunc(r.Mixed, func(a, b reference.PrefixRow) int { return cmp.Compare(a.Slot, b.Slot) })
	slices.Sort(r.Open)
	return r
}

// blockByBlock derives the result for the slots below n from the states of their blocks.
func blockByBlock(r *Reader, q indexer.Query, want indexer.Details, n indexer.Slot) reference.Result {
	result := reference.Result{Details: want}
	var states []indexer.BlockState
	for slot := range n {
		states = r.Explain(q, slot, states[:0])
		result.AddSlot(q.Anchor, slot, states)
	}
	return result
}

// firstSlots returns the slots below n, which is less than 64.
func firstSlots(n int) indexer.SlotSet { return indexer.SlotSet{1<<n - 1} }

func TestOneWalkAgreesWithTheBlockStates(t *testing.T) {
	var sets indexer.Sets
	rows := map[string]int{}
	queries := 0
	eachRandomQuery(t, func(r *Reader, q indexer.Query) {
		queries++
		details := indexer.Details(queries / 2 % int(indexer.AllDetails+1))
		r.MatchSets(q, details, &sets)
		got := reference.Expand(&sets)
		want := blockByBlock(r, q, details, 5*maxRandomSlots)
		if d := gocmp.Diff(sorted(&want), sorted(&got), cmpopts.EquateEmpty()); d != "" {
			t.Fatalf("%+v, details %d (-want +got):\n%s", q, details, d)
		}
		if q.Anchor == indexer.HybridAnchor {
			rows["checkpoints"] += len(got.Rows)
			rows["host checkpoints"] += len(got.Tiers)
			rows["full attention"] += len(got.Own)
			rows["open"] += len(got.Open)
		} else {
			rows["own"] += len(got.Own)
			rows["mixed"] += len(got.Mixed)
		}
	})
	for name, n := range rows {
		if n < 100 {
			t.Errorf("only %d rows of %s were compared", n, name)
		}
	}
}

func sequenceHashes(locals []uint64) []uint64 {
	hashes := slices.Clone(locals)
	for i := 1; i < len(hashes); i++ {
		hashes[i] = blockhash.NextSequence(hashes[i-1], locals[i], false)
	}
	return hashes
}

func TestSequenceHashesScoreLikeLocalHashes(t *testing.T) {
	var scorer indexer.Scorer
	var sets indexer.Sets
	eachRandomQuery(t, func(r *Reader, q indexer.Query) {
		q.Anchor = 0
		read := indexer.Read{Query: q, Traits: indexer.Traits{Hybrid: true, Chunk: 2}, Details: indexer.AllDetails}
		scorer.ScoreSets(r, &read, &sets)
		want := reference.Expand(&sets)
		read.Locals = sequenceHashes(q.Locals)
		read.Sequence = true
		scorer.ScoreSets(r, &read, &sets)
		got := reference.Expand(&sets)
		if d := gocmp.Diff(sorted(&want), sorted(&got), cmpopts.EquateEmpty()); d != "" {
			t.Fatalf("%+v (-want +got):\n%s", q, d)
		}
	})
}

// Conversations come and go below a system prompt, at two forks. The prompt itself is evicted and replaced too.
func TestSequenceQueriesFollowAWideFork(t *testing.T) {
	l := openTest(t, LaneConfig{OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
	r := l.NewReader()
	defer r.Close()
	rng := rand.New(rand.NewPCG(3, 9))
	const slots = 5 * maxScannedChildren
	paths := make([][]uint64, slots)
	check := func(path []uint64, want int) {
		t.Helper()
		if got := r.AppendPath(nil, indexer.SequenceQuery{Sequence: sequenceHashes(path)}); !slices.Equal(got, path[:len(got)]) || len(got) < want {
			t.Fatalf("resolved %d blocks, want at least %d of the path", len(got), want)
		}
	}
	for step := range uint64(3000) {
		system := sequence(1+step/1000, 8)
		s := sender{l: l, slot: indexer.Slot(rng.IntN(slots))}
		if n := len(paths[s.slot]); n > 20 && rng.IntN(3) == 0 { // a trim renews the chain's version
			s.drop(0, 20, n-20)
			paths[s.slot] = paths[s.slot][:20]
		} else {
			s.clear()
			paths[s.slot] = slices.Concat(system[:4+4*rng.IntN(2)], sequence(100+step, 40))
			s.store(0, 0, indexer.Parent{}, paths[s.slot])
		}
		if path := paths[rng.IntN(slots)]; rng.IntN(3) == 0 {
			check(path, len(path))
			check(slices.Concat(system, sequence(1<<20, 3)), 0)
		}
	}
	indexes := 0
	for _, x := range l.childIndexes.Range {
		indexes++
		if n := len(x.(*childIndex).children); n > 3000 {
			t.Errorf("an index has %d entries for at most 3000 children", n)
		}
	}
	if indexes == 0 {
		t.Error("the queries scanned all children")
	}
}

func TestDetailsOfSteadySlotsDuringWrites(t *testing.T) { checkSteadySlots(t, 0) }

// checkSteadySlots reads some slots while others keep replacing their rows in the same chains.
func checkSteadySlots(t *testing.T, limboLimit uint64) {
	l := openTest(t, LaneConfig{LimboLimit: limboLimit, OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
	r := l.NewReader()
	defer r.Close()
	rng := rand.New(rand.NewPCG(4, 2))
	anchors := []uint64{0, indexer.HybridAnchor}
	const steady, changing = 16, 16
	for slot := range indexer.Slot(steady) {
		l.Apply(randomHoldings(rng, indexer.Header{Slot: slot}, anchors[slot%2]))
	}
	queries := make([]indexer.Query, 20)
	want := make([]reference.Result, len(queries))
	for i := range queries {
		queries[i] = indexer.Query{Anchor: anchors[i%2], Locals: randomPath(rng)}
		want[i] = blockByBlock(r, queries[i], indexer.AllDetails, steady)
	}

	var stop atomic.Bool
	var lane sync.WaitGroup
	defer lane.Wait()
	defer stop.Store(true)
	lane.Go(func() {
		for range 30_000 {
			slot := indexer.Slot(steady + rng.IntN(changing))
			(&sender{l: l, slot: slot}).clear()
			l.Apply(randomHoldings(rng, indexer.Header{Slot: slot}, anchors[slot%2]))
			if stop.Load() {
				break
			}
		}
		stop.Store(true)
	})
	var sets indexer.Sets
	for n := 0; n < len(queries) || !stop.Load(); n++ {
		i := n % len(queries)
		r.MatchSets(queries[i], indexer.AllDetails, &sets)
		sets.Keep(firstSlots(steady))
		got := reference.Expand(&sets)
		if fmt.Sprint(sorted(&got)) != fmt.Sprint(sorted(&want[i])) {
			t.Fatalf("%+v: %+v, want %+v", queries[i], got, want[i])
		}
	}
}
