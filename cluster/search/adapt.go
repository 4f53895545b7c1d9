package search

import (
	"iter"

	"github.com/kvcluster/kvcluster/cluster/internal/adapt"
	"github.com/kvcluster/kvcluster/indexer"
)

func adaptOwner(o Owner) completeOwner { return adapt.Or[completeOwner](o, olderOwner{o}) }

type olderOwner struct{ Owner }

func (o olderOwner) UnreadableIn(dst []indexer.Slot, index uint64, g indexer.GroupID, partitions []indexer.PartitionID,
	incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot {
	for _, p := range partitions {
		dst = o.Unreadable(dst, o.Mark(), index, g, p, incarnations)
	}
	return dst
}
