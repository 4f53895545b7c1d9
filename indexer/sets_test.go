package indexer_test

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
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
