package search

import (
	"iter"

	"github.com/kvcluster/kvcluster/cluster/internal/adapt"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/indexer"
)

func adaptOwner(o Owner) completeOwner {
	if complete, ok := o.(completeOwner); ok {
		return complete
	}
	return &adaptedOwner{
		Owner:            o,
		partitionChecker: adapt.Or[partitionChecker](o, olderOwner{o}),
		setChecker:       olderOwner{o},
	}
}

type adaptedOwner struct {
	Owner
	partitionChecker
	setChecker
}

type olderOwner struct{ Owner }

func (o olderOwner) UnreadableIn(dst []indexer.Slot, index uint64, g indexer.GroupID, partitions []indexer.PartitionID,
	incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot {
	for _, p := range partitions {
		dst = o.Unreadable(dst, o.Mark(), index, g, p, incarnations)
	}
	return dst
}

func (o olderOwner) UnreadableOf(dst *indexer.SlotSet, since, index uint64, g indexer.GroupID, p indexer.PartitionID,
	wanted indexer.SlotSet, incarnations []*receive.Incarnations) {
	for _, slot := range o.Unreadable(nil, since, index, g, p, eachIncarnation(wanted, incarnations)) {
		dst.Add(slot)
	}
}
