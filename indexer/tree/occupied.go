package tree

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Occupied implements indexer.Index.
func (x *Index) Occupied(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) ([]bool, error) {
	err := x.running()
	partitions = slices.Clone(partitions) // a lane may still read them after ctx is done
	out := make([]bool, len(partitions))
	for lane := 0; lane < len(x.lanes) && err == nil; lane++ {
		err = x.do(ctx, lane, func(l *Lane) {
			for i, p := range partitions {
				if laneOf(g, p, s, len(x.lanes)) == lane {
					t := l.trees[treeKey{uint32(g), uint32(p)}]
					out[i] = t != nil && int(s) < len(t.replicas) && t.replicas[s] != 0
				}
			}
		})
	}
	if err != nil {
		return nil, fmt.Errorf("list the partitions of slot %d of group %d: %w", s, g, err)
	}
	return out, nil
}
