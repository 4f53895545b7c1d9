package tree

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// dumpStep is the work after which a dump yields its lane, in hashes copied. It takes about a millisecond.
const dumpStep = 1 << 17

// captured implements indexer.Captured.
type captured struct {
	x     *Index
	lanes []int   // by position in the list of partitions; immutable
	dumps []*dump // likewise; nil = empty or taken. Only the replica's lane writes an entry.
	size  int
}

// Capture implements indexer.Index.
func (x *Index) Capture(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) (indexer.Captured, error) {
	if err := x.running(); err != nil {
		return nil, fmt.Errorf("capture slot %d of group %d: %w", s, g, err)
	}
	partitions = slices.Clone(partitions) // a lane may still read them after ctx is done
	c := &captured{x: x, lanes: make([]int, len(partitions)), dumps: make([]*dump, len(partitions))}
	for i, p := range partitions {
		c.lanes[i] = laneOf(g, p, s, len(x.lanes))
	}
	for lane, each := range c.byLane(func(l *Lane, i int) { c.dumps[i] = l.beginDump(g, partitions[i], s) }) {
		if err := x.do(ctx, lane, each); err != nil {
			c.Close()
			return nil, fmt.Errorf("capture slot %d of group %d: %w", s, g, err)
		}
	}
	for _, d := range c.dumps {
		if d != nil {
			c.size += d.blocks
		}
	}
	return c, nil
}

// byLane yields each lane that has some of the replicas, with a request that calls f for those.
func (c *captured) byLane(f func(l *Lane, i int)) func(yield func(int, func(*Lane)) bool) {
	return func(yield func(int, func(*Lane)) bool) {
		for lane := range c.x.lanes {
			each := func(l *Lane) {
				for i, at := range c.lanes {
					if at == lane {
						f(l, i)
					}
				}
			}
			if slices.Contains(c.lanes, lane) && !yield(lane, each) {
				return
			}
		}
	}
}

func (c *captured) Blocks() int { return c.size }

func (c *captured) Take(ctx context.Context, i int) ([]indexer.Extent, error) {
	d := c.dumps[i]
	for c.dumps[i] != nil {
		err := c.x.do(ctx, c.lanes[i], func(l *Lane) {
			if l.advanceDump(d, dumpStep) {
				c.dumps[i] = nil
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return d.result(), nil
}

// Close does not wait. A lane serves its requests in order, so this one follows any that was abandoned.
func (c *captured) Close() {
	for lane, each := range c.byLane(func(_ *Lane, i int) { c.dumps[i].end() }) {
		c.x.threads[lane].request(each)
	}
}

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
