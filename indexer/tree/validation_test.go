package tree

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// TestDedupeRows checks that a slot which a walk saw twice is reported once.
func TestDedupeRows(t *testing.T) {
	r := openTest(t, LaneConfig{}).NewReader()
	defer r.Close()
	var table indexer.Table
	for _, row := range []reference.Row{{Slot: 7, Depth: 3}, {Slot: 3000, Depth: 9}, {Slot: 7, Depth: 5}, {Slot: 8, Depth: 5}, {Slot: 3000, Depth: 9}} {
		table.Add(row.Slot, row.Depth, row.Depth, row.Depth, row.Depth)
	}
	r.dedupeRows(&table)
	var out reference.Scores
	out.Expand(table)
	if want := []reference.Row{{Slot: 7, Depth: 3}, {Slot: 3000, Depth: 9}, {Slot: 8, Depth: 5}}; !slices.Equal(out.Rows, want) {
		t.Errorf("rows %v, want %v", out.Rows, want)
	}
}

// TestWalkValidation checks that a walk is invalid only if a reported slot may have dropped blocks on its path.
func TestWalkValidation(t *testing.T) {
	l := openTest(t, LaneConfig{})
	path, elsewhere := sequence(1, 20), sequence(2, 20)
	a, b := &sender{l: l, slot: 1}, &sender{l: l, slot: 2}
	store := func() {
		a.store(0, 0, indexer.Parent{}, path)
		a.store(1, 0, indexer.Parent{}, elsewhere)
	}
	store()
	b.store(0, 0, indexer.Parent{}, path[:10])
	b.store(1, 0, indexer.Parent{}, elsewhere)
	r := l.NewReader()
	defer r.Close()
	var out indexer.Sets
	for _, c := range []struct {
		name            string
		before, between func()
		proved          bool
	}{
		{"nothing happens", nil, func() {}, true},
		{"a reported slot stores", nil, func() { a.store(2, 0, indexer.Parent{}, path) }, true},
		{"a reported slot drops what the query does not ask for", nil, func() { a.drop(1, 19, 1) }, true},
		{"a reported slot drops the end of the path", nil, func() { a.drop(2, 19, 1); a.drop(0, 19, 1) }, false},
		{"a reported slot is cleared", nil, func() { a.clear(); store() }, false},
		{"it was dropping when the query began", func() { l.drops.begin(1) }, func() { l.drops.addChain(r.hops[0].chain); l.drops.end() }, false},
		{"it has not ended dropping", nil, func() { l.drops.begin(1); l.drops.addChain(r.hops[0].chain) }, true},
		{"so much was dropped that nobody knows", l.drops.end, func() {
			for range recentDrops {
				l.drops.begin(3)
				l.drops.end()
			}
		}, false},
	} {
		if c.before != nil {
			c.before()
		}
		r.enter(l)
		out.Reset()
		from := load(&l.drops.now)
		r.walk(l, &indexer.Query{Locals: path}, walkPlan{}, &out)
		c.between()
		if got := r.validate(l, from, &out); got != c.proved || out.Scores.Len() != 2 {
			t.Errorf("%s: proved %v, want %v; %d rows", c.name, got, c.proved, out.Scores.Len())
		}
		r.leave()
	}
}

// TestNoScoreForBlocksNeverHeldTogether makes a slot alternate between holding the first and the second half
// of a path. No validated walk may credit it with both.
func TestNoScoreForBlocksNeverHeldTogether(t *testing.T) {
	l := openTest(t, LaneConfig{OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
	const half, steady = 10, 200
	path := sequence(1, 2*half)
	// Slot 1 diverges after the first half, which makes the second half a separate chain.
	(&sender{l: l, slot: 1}).store(0, 0, indexer.Parent{}, append(slices.Clone(path[:half]), 1, 2, 3))
	for s := range steady {
		(&sender{l: l, slot: indexer.Slot(2 + s)}).store(0, 0, indexer.Parent{}, path)
	}
	s := &sender{l: l, slot: 0}
	s.store(0, 0, indexer.Parent{}, path[:half])
	var stop atomic.Bool
	var lane sync.WaitGroup
	lane.Go(func() {
		for !stop.Load() {
			s.drop(0, 1, half-2)
			s.store(1, 0, indexer.Parent{Kind: indexer.ParentName, Pos: half - 1}, path[half:])
			s.drop(1, 0, half)
			s.drop(0, half-1, 1)
			s.store(0, 1, indexer.Parent{}, path[1:half])
		}
	})
	defer lane.Wait()
	defer stop.Store(true)
	r := l.NewReader()
	defer r.Close()
	var out indexer.Sets
	seen := map[uint32]int{}
	for end := time.Now().Add(time.Second); time.Now().Before(end); {
		r.enter(l)
		out.Reset()
		from := load(&l.drops.now)
		proved := r.walk(l, &indexer.Query{Locals: path}, walkPlan{}, &out) && r.validate(l, from, &out)
		if !r.leave() || !proved {
			continue // MatchSets would retry
		}
		for _, row := range out.Scores {
			if row.Word == 0 && row.Bits&1 != 0 {
				seen[row.Depth[indexer.Device]]++
			}
		}
	}
	if len(seen) != 2 || seen[1] == 0 || seen[half] == 0 {
		t.Errorf("results by the depth of the slot: %v, justified are 1 and %d", seen, half)
	}
}
