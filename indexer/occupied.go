package indexer

import "context"

// Occupancy is an optional method of an Index. Most slots have blocks in few partitions, and each
// Dump is a round trip to a lane.
type Occupancy interface {
	// Occupied reports, for each of the partitions, whether a Dump of the slot at some moment during
	// the call could have visited anything.
	Occupied(ctx context.Context, g GroupID, s Slot, partitions []PartitionID) ([]bool, error)
}

// Occupied calls the index's Occupancy method. Without one, every partition counts as occupied.
func Occupied(ctx context.Context, x Index, g GroupID, s Slot, partitions []PartitionID) ([]bool, error) {
	if o, ok := x.(Occupancy); ok && len(partitions) > 1 {
		return o.Occupied(ctx, g, s, partitions)
	}
	all := make([]bool, len(partitions))
	for i := range all {
		all[i] = true
	}
	return all, nil
}
