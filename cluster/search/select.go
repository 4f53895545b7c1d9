package search

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A match request lists the slots of its selection as rows, with the role in place of the depth.
const (
	roleCandidate = iota
	roleExcept
)

// MatchSelected is Match with the selection applied by every owner. The result is the union
// of their selections, so the caller applies the selection once more.
func (x *Searcher) MatchSelected(q indexer.Query, sel *indexer.Selection, out *indexer.Scores) {
	x.req.selection = sendable(sel)
	x.Match(q, out)
	x.req.selection = indexer.Selection{}
}

// sendable returns a selection, or none if it exceeds the limit on rows in a request.
func sendable(sel *indexer.Selection) indexer.Selection {
	if len(sel.Slots)+len(sel.Except) > catalog.MaxSlots {
		return indexer.Selection{}
	}
	return *sel
}

// selectRows applies the selection at an owner. It first removes unreadable slots, because their rows
// are invalid and must not displace others.
func (s *scratch) selectRows(sel *indexer.Selection, a *readResponse) {
	if sel.TopK == 0 && len(sel.Slots) == 0 {
		return
	}
	a.scores.Remove(a.unreadable)
	s.selector.ApplyToSets(sel, &a.scores)
}

func selectionRows(sel *indexer.Selection) []indexer.Row {
	rows := slices.Grow([]indexer.Row(nil), len(sel.Slots)+len(sel.Except))
	for _, slot := range sel.Slots {
		rows = append(rows, indexer.Row{Slot: slot, Depth: roleCandidate})
	}
	for _, slot := range sel.Except {
		rows = append(rows, indexer.Row{Slot: slot, Depth: roleExcept})
	}
	return rows
}

// takeSelectionRows moves the decoded rows of a match request into its selection.
func (q *readRequest) takeSelectionRows() (ok bool) {
	for _, r := range q.rows {
		switch r.Depth {
		case roleCandidate:
			q.selection.Slots = append(q.selection.Slots, r.Slot)
		case roleExcept:
			q.selection.Except = append(q.selection.Except, r.Slot)
		default:
			return false
		}
	}
	q.rows = q.rows[:0]
	return true
}
