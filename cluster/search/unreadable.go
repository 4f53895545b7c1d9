package search

import (
	"iter"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// UnreadableSlots counts the live slots that a read on this node would report as out of sync
// in some partition that the node serves (rule Q5). It visits every replica on the node.
func (s *Search) UnreadableSlots() (n int) {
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
		table := plan.slots(group)
		var unreadable indexer.SlotSet
		for stripes, partitions := range byStripes {
			incarnations := eachIncarnation(table.slotsIn(stripes), table.incarnations)
			for _, slot := range s.deps.Owner.UnreadableIn(nil, view.Index, group, partitions, incarnations) {
				unreadable.Add(slot)
			}
		}
		n += unreadable.Len()
	}
	return n
}

func eachIncarnation(slots indexer.SlotSet, incarnations []*receive.Incarnations) iter.Seq2[indexer.Slot, uint64] {
	return func(yield func(indexer.Slot, uint64) bool) {
		for slot := range slots.All {
			if !yield(slot, incarnations[slot/64][slot%64]) {
				return
			}
		}
	}
}
