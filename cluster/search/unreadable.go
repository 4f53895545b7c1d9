package search

import (
	"iter"

	"github.com/kvcluster/kvcluster/cluster/owner"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// UnreadableSlots counts the live slots that a read on this node would report as out of sync
// in some partition that the node serves (rule Q5). It visits every replica on the node.
func (s *Search) UnreadableSlots() (n int) {
	scan := newScratch()
	plan := s.plan()
	view := plan.view
	byStripes := map[shard.StripeSet][]indexer.PartitionID{}
	for p, segment := range plan.segments {
		if segment.here != 0 {
			byStripes[segment.here] = append(byStripes[segment.here], indexer.PartitionID(p))
		}
	}
	for _, g := range view.Catalog.Groups() {
		group := indexer.GroupID(g.ID)
		scan.table = plan.slots(group)
		scan.stripes = scan.table.stripes
		unreadable := make([]bool, g.NumSlots())
		for stripes, partitions := range byStripes {
			scan.except = ^stripes
			for _, slot := range s.owner.UnreadableIn(nil, view.Index, group, partitions, scan.incarnations) {
				if !unreadable[slot] {
					unreadable[slot] = true
					n++
				}
			}
		}
	}
	return n
}

// completeOwner has every method that a Search calls on its Owner.
type completeOwner interface {
	Owner
	// UnreadableIn checks many partitions at once. It may return a slot several times.
	UnreadableIn(dst []indexer.Slot, index uint64, g indexer.GroupID, partitions []indexer.PartitionID,
		incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot
}

var _ completeOwner = (*owner.Owner)(nil)
