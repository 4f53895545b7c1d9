package reference

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Dump implements indexer.Index. It snapshots the replica under the lock and calls visit without the lock.
func (x *Index) Dump(ctx context.Context, g indexer.GroupID, p indexer.PartitionID, s indexer.Slot, visit func(indexer.Extent) error) error {
	extents, err := x.extents(replicaKey{treeKey{g, p}, s})
	if err != nil {
		return fmt.Errorf("dump slot %d of group %d, partition %d: %w", s, g, p, err)
	}
	for _, st := range extents {
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("dump slot %d of group %d, partition %d: %w", s, g, p, err)
		}
		if err := visit(st); err != nil {
			return err
		}
	}
	return nil
}

func (x *Index) extents(k replicaKey) ([]indexer.Extent, error) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	if x.mu.closed {
		return nil, indexer.ErrClosed
	}
	c := x.mu.replicas[k]
	if c == nil {
		return nil, nil
	}
	var out []indexer.Extent
	for _, number := range slices.Sorted(maps.Keys(c.runs)) {
		r := c.runs[number]
		path := r.nodes[len(r.nodes)-1].locals()
		above := len(path) - len(r.nodes)
		engines := slices.Clone(r.engines)
		for from := 0; from < len(r.nodes); {
			to := from + 1
			for to < len(r.nodes) && r.tiers[to] == r.tiers[from] {
				to++
			}
			if r.tiers[from] != 0 {
				st := indexer.Extent{
					Run: number, Start: uint32(from), Tiers: r.tiers[from], Anchor: r.anchor,
					Path: indexer.NewPath(nil, path[:above+from:above+from]), Locals: path[above+from : above+to : above+to],
					Engines: engines[from:to:to], Mark: r.mark,
				}
				switch {
				case above+from == 0:
					st.Parent.Root = true
				case from == 0:
					st.Parent.Engine = r.parentEngine
				default:
					st.Parent.Engine = engines[from-1]
				}
				out = append(out, st)
			}
			from = to
		}
	}
	return out, nil
}

// Capture implements indexer.Index by dumping the replicas at once.
func (x *Index) Capture(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) (indexer.Captured, error) {
	c := &captured{replicas: make([][]indexer.Extent, len(partitions))}
	for i, p := range partitions {
		err := x.Dump(ctx, g, p, s, func(e indexer.Extent) error {
			e.Locals = slices.Clone(e.Locals)
			e.Engines = slices.Clone(e.Engines)
			c.replicas[i] = append(c.replicas[i], e)
			c.blocks += len(e.Locals)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

type captured struct {
	replicas [][]indexer.Extent
	blocks   int
}

func (c *captured) Blocks() int { return c.blocks }

func (c *captured) Take(_ context.Context, i int) ([]indexer.Extent, error) {
	return c.replicas[i], nil
}

func (c *captured) Close() { c.replicas = nil }

// Occupied implements indexer.Index.
func (x *Index) Occupied(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) ([]bool, error) {
	occupied := make([]bool, len(partitions))
	for i, p := range partitions {
		err := x.Dump(ctx, g, p, s, func(indexer.Extent) error {
			occupied[i] = true
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return occupied, nil
}
