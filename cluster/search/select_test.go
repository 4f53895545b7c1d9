package search

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// Slot i holds 2i+2 blocks. One pair of owners has slots 0 and 2, the other 1 and 3.
func TestOwnersApplyTheSelection(t *testing.T) {
	inBubble(t, func(t *testing.T) *rig {
		r, n := striped(t)
		check := func(sel indexer.Selection, want ...indexer.Slot) {
			t.Helper()
			for name, node := range r.nodes {
				x := node.s.NewSearcher()
				x.Begin(t.Context())
				var scores indexer.Scores
				x.MatchSelected(r.pathQuery(n), &sel, &scores)
				var got []indexer.Slot
				for _, row := range scores.Rows {
					got = append(got, row.Slot)
				}
				if slices.Sort(got); !slices.Equal(got, want) {
					t.Errorf("%s, %+v: slots %v, want %v", name, sel, got, want)
				}
				x.Close()
			}
		}
		check(indexer.Selection{}, 0, 1, 2, 3)
		check(indexer.Selection{TopK: 1, Seed: 9}, 2, 3)
		check(indexer.Selection{Slots: []indexer.Slot{0, 3}}, 0, 3)
		check(indexer.Selection{TopK: 1, Except: []indexer.Slot{3}}, 1, 2)
		r.setOutOfSync(true, "2", n, "a", "b")
		check(indexer.Selection{TopK: 1}, 0, 3)
		return r
	})
}
