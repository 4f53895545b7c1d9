package catalog

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

// contents returns the visible state of a view, for comparison.
func contents(v *View) []any { return []any{v.Index, v.Digest(), v.Groups(), v.Workers(), v.Sources()} }

// TestIncrementalViews compares views that build on each other with views built from scratch.
func TestIncrementalViews(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	c := New()
	var retired []Retired
	previous, previousWant := c.View(), New().View()
	for index := uint64(1); index <= 2500; index++ {
		n := r.IntN(150)
		worker, model, rank := fmt.Sprint(n), fmt.Sprint("m", min(n, 2)), r.Uint32N(3)
		var incarnation uint64
		if w := c.workers[worker]; w != nil && w.ranks[rank] != nil {
			incarnation = w.ranks[rank].Incarnation
		}
		switch r.IntN(12) { // commands may be refused
		case 0:
			u := Unregistration{Worker: worker, Model: model}
			if rank > 0 {
				u.Group, u.Rank = new(string), &rank
			}
			gone, _ := c.Unregister(index, u)
			retired = append(retired, gone...)
		case 1:
			gone, _ := c.NewIncarnation(index, worker, rank, incarnation)
			retired = append(retired, gone)
		case 2:
			c.FailedOver(index, c.SourceOf(worker, rank))
		case 3:
			_ = c.CaughtUp(index, worker, rank, incarnation)
		case 4:
			_ = c.SetCondition(index, worker, rank, incarnation, Gap)
		case 5:
			_ = c.Discover(index, c.SourceOf(worker, 0), rank)
		case 6:
			for _, gone := range retired {
				c.Purged(index, gone)
			}
			retired = nil
		case 7:
			_ = c.Learn(index, r.Uint32N(9), Traits{Chunk: r.Uint32N(9)})
		default:
			_ = c.Register(index, Registration{Worker: worker, Rank: rank, Group: GroupKey{Model: model}, BlockSize: 16, Endpoint: fmt.Sprintf("tcp://e%d:%d", n, rank/2)})
		}
		if r.IntN(8) > 0 {
			continue
		}
		v, want := c.View(), FromImage(c.Image()).View()
		if !reflect.DeepEqual(contents(previous), contents(previousWant)) {
			t.Fatalf("index %d: the previous view is wrong, or has changed", index)
		}
		changed, known := v.ChangedSources(previous)
		for _, s := range slices.Concat(want.Sources(), previousWant.Sources()) {
			before, _ := previous.Source(s.ID)
			after, _ := v.Source(s.ID)
			if known && !slices.Equal(before.Ranks, after.Ranks) && !slices.Contains(changed, s.ID) {
				t.Fatalf("index %d: source %d has changed and is not in %v", index, s.ID, changed)
			}
			for _, rank := range after.Ranks {
				if got, _ := v.SlotSource(after.Group.ID, rank.Slot); got.ID != s.ID {
					t.Fatalf("index %d: slot %d is fed by source %d, want %d", index, rank.Slot, got.ID, s.ID)
				}
			}
		}
		checkSlots(t, v, previous, known)
		if known && len(changed) > 100 {
			t.Fatalf("index %d: %d changed sources after a few commands", index, len(changed))
		}
		previous, previousWant = v, want
	}
}

// checkSlots checks the ranks by slot, and their changes since an earlier view.
func checkSlots(t *testing.T, v, previous *View, incremental bool) {
	for _, w := range v.Workers() {
		for _, rank := range w.Ranks {
			if got := w.Group.Rank(rank.Slot); got == nil || *got != rank {
				t.Fatalf("index %d: slot %d has %+v, want %+v", v.Index, rank.Slot, got, rank)
			}
		}
	}
	for _, g := range v.Groups() {
		old, ok := previous.GroupByID(g.ID)
		if !ok {
			old = new(Group)
		}
		changed := slices.Collect(g.ChangedSlots(old))
		if incremental && len(changed) > 100 || !slices.Equal(changed, slices.Collect(old.ChangedSlots(g))) {
			t.Fatalf("index %d: changed slots %v", v.Index, changed)
		}
		for slot := range uint32(g.NumSlots()) {
			if !reflect.DeepEqual(g.Rank(slot), old.Rank(slot)) && !slices.Contains(changed, slot) {
				t.Fatalf("index %d: slot %d has changed and is not in %v", v.Index, slot, changed)
			}
		}
	}
}
