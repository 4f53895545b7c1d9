package indexer

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestSelectorAgreesWithSorting(t *testing.T) {
	r := rand.New(rand.NewPCG(17, 2))
	var x Selector
	for round := range 2000 {
		sel := Selection{TopK: r.IntN(12), Seed: uint16(r.Uint32())}
		var s Scores
		var want []TierRow
		restrict := r.IntN(2) == 0
		for _, n := range r.Perm(r.IntN(40)) {
			slot, device := Slot(n*97), r.Uint32N(4)
			row := TierRow{slot, [NumTiers]uint32{device, device, device, device + r.Uint32N(3)}}
			if device > 0 {
				s.Rows = append(s.Rows, Row{slot, device})
			}
			if row.Depth[NumTiers-1] > device {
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
			} else if row.Depth[NumTiers-1] > 0 {
				want = append(want, row)
			}
		}
		slices.SortFunc(want, func(a, b TierRow) int {
			return cmp.Or(cmp.Compare(b.Depth[NumTiers-1], a.Depth[NumTiers-1]), cmp.Compare(b.Depth[Device], a.Depth[Device]),
				cmp.Compare(sel.Key(b.Slot, 0, 0), sel.Key(a.Slot, 0, 0)))
		})
		if sel.TopK > 0 {
			want = want[:min(sel.TopK, len(want))]
		}
		dropped := func(slot Slot) bool {
			return !slices.ContainsFunc(want, func(w TierRow) bool { return w.Slot == slot })
		}
		rows := slices.DeleteFunc(slices.Clone(s.Rows), func(r Row) bool { return dropped(r.Slot) })
		tiers := slices.DeleteFunc(slices.Clone(s.Tiers), func(r TierRow) bool { return dropped(r.Slot) })
		if x.Apply(&sel, &s); !slices.Equal(s.Rows, rows) || !slices.Equal(s.Tiers, tiers) {
			t.Fatalf("round %d, %+v: got %v, want %v and %v", round, sel, s, rows, tiers)
		}
	}
}
