package indexer

import (
	"context"
	"slices"
)

// Capturer is an optional method of an Index. It separates the moment of a dump from its cost, so that a caller
// holds back the slot's frames only for the former.
type Capturer interface {
	// Capture fixes the content of the slot's replicas, each between two frames during the call. Its duration
	// does not depend on their size.
	Capture(ctx context.Context, g GroupID, s Slot, partitions []PartitionID) (Captured, error)
}

// Captured is the content of some replicas at the time of their capture. It is not safe for concurrent use.
type Captured interface {
	// Blocks estimates the number of names in all replicas.
	Blocks() int
	// Take returns what Dump would have visited in the i-th partition. Call it at most once for each.
	Take(ctx context.Context, i int) ([]Extent, error)
	// Close releases the replicas that were not taken.
	Close()
}

// Capture calls the index's Capturer method. Without one, it dumps the replicas at once.
func Capture(ctx context.Context, x Index, g GroupID, s Slot, partitions []PartitionID) (Captured, error) {
	if c, ok := x.(Capturer); ok {
		return c.Capture(ctx, g, s, partitions)
	}
	d := &dumped{replicas: make([][]Extent, len(partitions))}
	for i, p := range partitions {
		err := x.Dump(ctx, g, p, s, func(st Extent) error {
			st.Locals, st.Engines = slices.Clone(st.Locals), slices.Clone(st.Engines)
			d.replicas[i], d.blocks = append(d.replicas[i], st), d.blocks+len(st.Locals)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return d, nil
}

type dumped struct {
	replicas [][]Extent
	blocks   int
}

func (d *dumped) Blocks() int                                     { return d.blocks }
func (d *dumped) Take(_ context.Context, i int) ([]Extent, error) { return d.replicas[i], nil }
func (d *dumped) Close()                                          { d.replicas = nil }
