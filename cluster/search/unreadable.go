package search

import "github.com/kvcluster/kvcluster/indexer"

// UnreadableSlots counts the live slots that a read on this node would report as out of sync
// in some partition that the node serves (rule Q5). It visits every replica on the node.
func (s *Search) UnreadableSlots() (n int) {
	scan := newScratch()
	scan.plan = s.plan()
	view := scan.plan.view
	var found []indexer.Slot
	for _, g := range view.Catalog.Groups() {
		scan.group = indexer.GroupID(g.ID)
		unreadable := make([]bool, g.NumSlots())
		for p, segment := range scan.plan.segments {
			if segment.here == 0 {
				continue
			}
			scan.except = ^segment.here
			found = s.deps.Owner.Unreadable(found[:0], s.deps.Owner.Mark(), view.Index, scan.group, indexer.PartitionID(p), scan.lives)
			for _, slot := range found {
				if !unreadable[slot] {
					unreadable[slot] = true
					n++
				}
			}
		}
	}
	return n
}
