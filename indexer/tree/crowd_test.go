package tree

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// holdLike replaces a slot's blocks by random holdings. Slots with the same seed get the same ones.
func holdLike(l *Lane, slot indexer.Slot, anchor, seed uint64) {
	(&sender{l: l, slot: slot}).clear()
	l.Apply(randomHoldings(rand.New(rand.NewPCG(seed, 1)), indexer.Header{Slot: slot}, anchor))
}

func openStrict(t *testing.T, limboLimit uint64) (*Lane, *Reader) {
	l := openTest(t, LaneConfig{LimboLimit: limboLimit, OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
	r := l.NewReader()
	t.Cleanup(r.Close)
	return l, r
}

// Most slots of each fleet hold the same blocks. They come and go in random order, so their numbers and rows scatter.
func TestCrowdsAgreeWithTheBlockStates(t *testing.T) {
	var sets indexer.Sets
	crowds, shortCuts := 0, 0
	play := func(t *testing.T, seed uint64) {
		l, r := openStrict(t, 0)
		rng := rand.New(rand.NewPCG(seed, 7))
		anchor := []uint64{0, indexer.HybridAnchor}[seed%2]
		slots := rng.Perm(100 + rng.IntN(900))[:100]
		for range 3 {
			for range 150 {
				slot := indexer.Slot(slots[rng.IntN(len(slots))])
				switch rng.IntN(10) {
				case 0:
					(&sender{l: l, slot: slot}).clear()
				case 1, 2:
					holdLike(l, slot, anchor, rng.Uint64())
				default:
					holdLike(l, slot, anchor, seed)
				}
			}
			if err := l.audit(); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			for details := range indexer.AllDetails + 1 {
				usual := randomPath(rand.New(rand.NewPCG(seed, 1)))
				for _, path := range [][]uint64{usual, randomPath(rng)} {
					q := indexer.Query{Anchor: anchor, Locals: path}
					r.MatchSets(q, details, &sets)
					got := reference.Expand(&sets)
					if r.crowd.found {
						crowds++
					}
					if !r.short.Empty() {
						shortCuts++
					}
					want := blockByBlock(r, q, details, indexer.Slot(slices.Max(slots)+1))
					if fmt.Sprint(sorted(&got)) != fmt.Sprint(sorted(&want)) {
						t.Fatalf("seed %d, %+v, details %d:\n%+v, want\n%+v", seed, q, details, got, want)
					}
				}
			}
		}
		for _, slot := range slots {
			(&sender{l: l, slot: indexer.Slot(slot)}).clear()
		}
		if len(l.shared) != 0 {
			t.Errorf("seed %d: %d shared records remain in an empty lane", seed, len(l.shared))
		}
	}
	for seed := range uint64(40) { // a subtest closes its lane, whose address space is limited under emulation
		t.Run(fmt.Sprint(seed), func(t *testing.T) { play(t, seed) })
	}
	if crowds < 100 || shortCuts < 20 {
		t.Errorf("only %d walks had a crowd, and %d ended with short cuts", crowds, shortCuts)
	}
}

// The system prompt ends within the first worker's chain, and the workers arrive in random order.
func TestSystemPromptCostsARowFor64Slots(t *testing.T) {
	const workers, system = 3000, 16
	for name, tiers := range map[string][]indexer.Tier{
		"plain":            nil,
		"host":             {indexer.Host},
		"hybrid":           {indexer.DeviceCheckpoint},
		"hybrid with host": {indexer.Host, indexer.DeviceCheckpoint, indexer.HostCheckpoint},
	} {
		l, r := openStrict(t, 0)
		q := indexer.Query{Locals: sequence(1, 100)}
		if slices.Contains(tiers, indexer.DeviceCheckpoint) {
			q.Anchor = indexer.HybridAnchor
		}
		for i, slot := range rand.New(rand.NewPCG(1, 2)).Perm(workers) {
			s := &sender{l: l, slot: indexer.Slot(slot)}
			blocks := system
			if i == 0 {
				blocks = len(q.Locals)
			}
			s.store(0, 0, indexer.Parent{Anchor: q.Anchor}, q.Locals[:blocks])
			for _, tier := range tiers {
				s.begin().Claim(tier, indexer.MakeRange(0, 0, blocks))
				l.Apply(s.b.Frame())
			}
		}
		var out indexer.Sets
		r.MatchSets(q, indexer.OwnPrefixes, &out)
		const most = workers/64 + 2*minSharingCapacity
		if out.Scores.Len() != workers || max(len(out.Scores), len(out.Own)) > most {
			t.Errorf("%s: %d slots in %d rows, and %d rows of own prefixes", name, out.Scores.Len(), len(out.Scores), len(out.Own))
		}
		if visited := len(r.pathRows(l, 0)); visited > most {
			t.Errorf("%s: the walk read %d tier records", name, visited)
		}
	}
}

func TestSteadyCrowdDuringWrites(t *testing.T) { checkSteadyCrowd(t, 0) }

// checkSteadyCrowd reads a crowd that other slots keep joining and leaving.
func checkSteadyCrowd(t *testing.T, limboLimit uint64) {
	const steady, changing = 60, 40
	for seed := range uint64(4) {
		l, r := openStrict(t, limboLimit)
		q := indexer.Query{Anchor: []uint64{0, indexer.HybridAnchor}[seed%2], Locals: randomPath(rand.New(rand.NewPCG(seed, 1)))}
		for slot := range indexer.Slot(steady) {
			holdLike(l, slot, q.Anchor, seed)
		}
		var sets indexer.Sets
		want := blockByBlock(r, q, indexer.OwnPrefixes, steady)

		var stop atomic.Bool
		var lane sync.WaitGroup
		lane.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 3))
			for i := 0; i < 5000 && !stop.Load(); i++ {
				holdLike(l, indexer.Slot(steady+rng.IntN(changing)), q.Anchor, seed+rng.Uint64N(2))
			}
			stop.Store(true)
		})
		for done := false; !done; done = stop.Load() {
			r.MatchSets(q, indexer.OwnPrefixes, &sets)
			got := reference.Expand(&sets)
			sorted(&got)
			distinct := len(slices.CompactFunc(slices.Clone(got.Rows), func(a, b reference.Row) bool { return a.Slot == b.Slot }))
			repeats := distinct != len(got.Rows)
			sets.Keep(firstSlots(steady))
			got = reference.Expand(&sets)
			if repeats || fmt.Sprint(sorted(&got)) != fmt.Sprint(sorted(&want)) {
				t.Errorf("seed %d: %+v, want %+v; a slot repeats: %v", seed, got, want, repeats)
				stop.Store(true)
			}
		}
		lane.Wait()
	}
}
