package search

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

type slotLife struct {
	slot indexer.Slot
	life uint64
}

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
		// The live slots are listed once for all partitions with the same stripes.
		var lives []slotLife
		var listed shard.StripeSet
		each := func(yield func(indexer.Slot, uint64) bool) {
			for _, l := range lives {
				if !yield(l.slot, l.life) {
					return
				}
			}
		}
		for p, segment := range scan.plan.segments {
			if segment.here == 0 {
				continue
			}
			if segment.here != listed {
				listed, lives, scan.except = segment.here, lives[:0], ^segment.here
				for slot, life := range scan.lives {
					lives = append(lives, slotLife{slot, life})
				}
			}
			found = s.deps.Owner.Unreadable(found[:0], s.deps.Owner.Mark(), view.Index, scan.group, indexer.PartitionID(p), each)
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
