package indexer_test

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

func TestSlotSetAgreesWithAMap(t *testing.T) {
	rng := rand.New(rand.NewPCG(7, 8))
	random := func() (set indexer.SlotSet, members map[indexer.Slot]bool) {
		members = map[indexer.Slot]bool{}
		top := 1 + rng.IntN(400)
		for range rng.IntN(100) {
			slot := indexer.Slot(rng.IntN(top))
			set.Add(slot)
			members[slot] = true
		}
		return set, members
	}
	for range 500 {
		set, want := random()
		other, inOther := random()
		switch rng.IntN(4) {
		case 0:
			set.AddSet(other)
			maps.Copy(want, inOther)
		case 1:
			set.Keep(other)
			maps.DeleteFunc(want, func(slot indexer.Slot, _ bool) bool { return !inOther[slot] })
		case 2:
			set.Remove(other)
			maps.DeleteFunc(want, func(slot indexer.Slot, _ bool) bool { return inOther[slot] })
		default:
			for slot := range other.All {
				set.Delete(slot)
				delete(want, slot)
			}
		}
		got := slices.Collect(set.All)
		if !slices.Equal(got, slices.Sorted(maps.Keys(want))) || set.Len() != len(want) || set.Empty() != (len(want) == 0) {
			t.Fatalf("%v, want %v", got, want)
		}
		if slot := indexer.Slot(rng.IntN(500)); set.Has(slot) != want[slot] {
			t.Fatalf("slot %d in %v", slot, got)
		}
	}
}

// The fleets are large enough for both ways to break a tie, and have from one score to one for each slot.
func TestTopKOfSetsAgreesWithSorting(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 9))
	var selector indexer.Selector
	for range 300 {
		sel := indexer.Selection{TopK: 1 + rng.IntN(1<<rng.IntN(11)), Seed: uint16(rng.Uint32())}
		unusual := rng.IntN(1 << rng.IntN(11)) // in 1,000
		var sets indexer.Sets
		var want []indexer.Slot
		keys := map[indexer.Slot]uint64{}
		for slot := range indexer.Slot(rng.IntN(3000)) {
			device, longest := uint32(20), uint32(20)
			if rng.IntN(1000) < unusual {
				device = rng.Uint32N(30)
				longest = device + 1 + rng.Uint32N(3)
			}
			switch rng.IntN(10) {
			case 0:
				continue
			case 1:
				sel.Except = append(sel.Except, slot)
			default:
				want = append(want, slot)
			}
			sets.Scores.Add(slot, device, longest, longest, longest)
			sets.Own.Add(slot, device, 1, 0, 0)
			keys[slot] = sel.Key(slot, device, longest)
		}
		slices.SortFunc(want, func(a, b indexer.Slot) int { return cmp.Compare(keys[b], keys[a]) })
		want = slices.Sorted(slices.Values(want[:min(len(want), sel.TopK)]))

		selector.ApplyToSets(&sel, &sets)
		for _, table := range []indexer.Table{sets.Scores, sets.Own} {
			var got indexer.SlotSet
			table.AddSlotsTo(&got)
			if !slices.Equal(slices.Collect(got.All), want) {
				t.Fatalf("top %d with seed %d: %v, want %v", sel.TopK, sel.Seed, slices.Collect(got.All), want)
			}
		}
	}
}

func TestSelectorAgreesWithSorting(t *testing.T) {
	r := rand.New(rand.NewPCG(17, 2))
	var x indexer.Selector
	bySlot := func(a, b reference.Row) int { return cmp.Compare(a.Slot, b.Slot) }
	for round := range 2000 {
		sel := indexer.Selection{TopK: r.IntN(12), Seed: uint16(r.Uint32())}
		var s reference.Scores
		var want []reference.TierRow
		restrict := r.IntN(2) == 0
		for _, n := range r.Perm(r.IntN(40)) {
			slot, device := indexer.Slot(n*97), r.Uint32N(4)
			row := reference.TierRow{Slot: slot, Depth: [indexer.NumTiers]uint32{device, device, device, device + r.Uint32N(3)}}
			if device > 0 {
				s.Rows = append(s.Rows, reference.Row{Slot: slot, Depth: device})
			}
			if row.Depth[indexer.NumTiers-1] > device {
				s.Tiers = append(s.Tiers, row)
			}
			if restrict && len(sel.Slots) > 0 && r.IntN(2) == 0 {
				continue
			}
			if restrict {
				sel.Slots = append(sel.Slots, slot)
			}
			if r.IntN(10) == 0 {
				sel.Except = append(sel.Except, slot)
			} else if row.Depth[indexer.NumTiers-1] > 0 {
				want = append(want, row)
			}
		}
		slices.SortFunc(want, func(a, b reference.TierRow) int {
			return cmp.Or(cmp.Compare(b.Depth[indexer.NumTiers-1], a.Depth[indexer.NumTiers-1]), cmp.Compare(b.Depth[indexer.Device], a.Depth[indexer.Device]),
				cmp.Compare(sel.Key(b.Slot, 0, 0), sel.Key(a.Slot, 0, 0)))
		})
		if sel.TopK > 0 {
			want = want[:min(sel.TopK, len(want))]
		}
		dropped := func(slot indexer.Slot) bool {
			return !slices.ContainsFunc(want, func(w reference.TierRow) bool { return w.Slot == slot })
		}
		rows := slices.DeleteFunc(slices.Clone(s.Rows), func(r reference.Row) bool { return dropped(r.Slot) })
		tiers := slices.DeleteFunc(slices.Clone(s.Tiers), func(r reference.TierRow) bool { return dropped(r.Slot) })
		var sets indexer.Sets
		(&reference.Result{Scores: s}).Collect(&sets)
		x.ApplyToSets(&sel, &sets)
		s.Expand(sets.Scores)
		slices.SortFunc(rows, bySlot)
		slices.SortFunc(s.Rows, bySlot)
		if !slices.Equal(s.Rows, rows) || !slices.Equal(s.Tiers, tiers) {
			t.Fatalf("round %d, %+v: got %v, want %v and %v", round, sel, s, rows, tiers)
		}
	}
}
