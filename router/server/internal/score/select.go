package score

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server/internal/request"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// prepareSelection translates the limits into the slots of a view. The tie-break follows the prompt, so that a shared
// prefix does not always select the same workers.
func (s *Scorer) prepareSelection(view *catalog.View, g *catalog.Group, l *request.Limits, path []uint64) {
	s.selection = indexer.Selection{TopK: min(l.TopK, catalog.MaxSlots), Slots: s.selection.Slots[:0]}
	if len(path) > 0 {
		s.selection.Seed = uint16(path[len(path)-1])
	}
	if l.None() {
		return
	}
	if now, ok := view.GroupByID(g.ID); ok {
		s.selection.Except = s.names.roster(view, now).uncredited
	}
	for _, id := range l.Candidates {
		if w, ok := view.Worker(id); ok && w.Group.ID == g.ID {
			for i := range w.Ranks {
				s.selection.Slots = append(s.selection.Slots, indexer.Slot(w.Ranks[i].Slot))
			}
		}
	}
}

// applyLimits limits the merged scores. It matches candidates by name, because a slot may have been reused since
// prepareSelection.
func (s *Scorer) applyLimits(l *request.Limits) {
	found := &s.found
	if l.Restricted {
		for p := range found.All {
			if !l.Allows(found.Roster.workerAt(p).Instance) {
				found.remove(p)
			}
		}
	}
	if l.TopK == 0 {
		return
	}
	key := func(p Place, d *Depths) uint64 {
		return s.selection.Key(found.Roster.holders[p].slot, d[indexer.Device], d.Longest())
	}
	s.keys = s.keys[:0]
	for p, d := range found.All {
		s.keys = append(s.keys, key(p, d))
	}
	least := indexer.KthLargest(s.keys, l.TopK)
	for p, d := range found.All {
		if key(p, d) < least || d.Longest() == 0 {
			found.remove(p)
		}
	}
}
