package tree

import (
	"context"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// Stats implements indexer.Index.
func (x *Index) Stats() indexer.Stats {
	if x.running() != nil {
		return indexer.Stats{Lanes: make([]indexer.LaneStats, len(x.lanes))}
	}
	total := indexer.Stats{Bytes: make(map[string]uint64, numPurposes)}
	for i, t := range x.threads {
		var s indexer.Stats
		var ls indexer.LaneStats
		if x.do(context.Background(), i, func(l *Lane) {
			s = l.Stats()
			ls = indexer.LaneStats{CPU: int(t.cpu.Load()), Busy: t.busy(), Frames: s.Frames + s.Faults, Stalled: t.stalled.Load(), Apply: t.took.histogram()}
		}) != nil {
			continue
		}
		addStats(&total, &s)
		for _, r := range *t.rings.Load() {
			applied := r.applied.Load()
			ls.Queued += r.written.Load() - applied
		}
		total.Lanes = append(total.Lanes, ls)
	}
	total.OldestPin = x.pins.age(time.Now())
	total.WantShed = wantShed(x.cfg.MemoryLimit, &total)
	return total
}

// wantShed converts the bytes above the limit to a number of blocks, at the current average size of a block.
func wantShed(limit uint64, s *indexer.Stats) uint64 {
	held := uint64(0)
	for _, n := range s.Held {
		held += n
	}
	used := s.UsedBytes()
	if limit > 0 && used > limit && held > 0 {
		return max(1, uint64(float64(held)*float64(used-limit)/float64(used)))
	}
	return 0
}

func addStats(total, s *indexer.Stats) {
	for t := range s.Held {
		total.Held[t] += s.Held[t]
	}
	total.Distinct += s.Distinct
	total.Stored += s.Stored
	total.Chains += s.Chains
	total.Slots += s.Slots
	total.Frames += s.Frames
	total.Faults += s.Faults
	total.Reserved += s.Reserved
	total.Limbo += s.Limbo
	total.Revoked += s.Revoked
	for p, n := range s.Bytes {
		total.Bytes[p] += n
	}
}

// PartitionBlocks implements indexer.Index.
func (x *Index) PartitionBlocks(ctx context.Context, blocks []uint64) error {
	if err := x.running(); err != nil {
		return fmt.Errorf("blocks of partitions: %w", err)
	}
	sums := make([]uint64, len(blocks)) // a lane may still write to it after ctx has ended
	for i := range x.lanes {
		if err := x.do(ctx, i, func(l *Lane) { l.partitionBlocks(sums) }); err != nil {
			return fmt.Errorf("blocks of partitions: %w", err)
		}
	}
	for p, n := range sums {
		blocks[p] += n
	}
	return nil
}

// ReplicaBlocks implements indexer.Index.
func (x *Index) ReplicaBlocks(ctx context.Context) ([]indexer.ReplicaSize, error) {
	if err := x.running(); err != nil {
		return nil, fmt.Errorf("count blocks by replica: %w", err)
	}
	var out []indexer.ReplicaSize
	for i := range x.lanes {
		if err := x.do(ctx, i, func(l *Lane) { out = l.appendSizes(out) }); err != nil {
			return nil, fmt.Errorf("count blocks by replica: %w", err)
		}
	}
	return out, nil
}

func (l *Lane) appendSizes(dst []indexer.ReplicaSize) []indexer.ReplicaSize {
	for k, t := range l.trees {
		for s, blocks := range t.heldBy {
			if blocks > 0 {
				dst = append(dst, indexer.ReplicaSize{Group: indexer.GroupID(k.group), Partition: indexer.PartitionID(k.partition), Slot: indexer.Slot(s), Blocks: blocks})
			}
		}
	}
	return dst
}

// AppendProgress implements indexer.Index.
func (x *Index) AppendProgress(dst []indexer.Progress) []indexer.Progress {
	for _, t := range x.threads {
		p := indexer.Progress{Steps: t.steps.Load(), Idle: t.parked.Load() && !t.hasRequests.Load()}
		for _, r := range *t.rings.Load() {
			p.Idle = p.Idle && r.empty()
		}
		dst = append(dst, p)
	}
	return dst
}

// sampleFrames is the sampling interval of the apply latency, in frames per ring. Reading the clock costs as
// much as applying a small frame.
const sampleFrames = 64

// applyBounds are the upper bounds of the buckets of applyTimes. They range from the latency of an idle lane
// that is awake to that of a lane with a full ring.
var applyBounds = [...]time.Duration{
	10 * time.Microsecond, 25 * time.Microsecond, 50 * time.Microsecond, 100 * time.Microsecond,
	250 * time.Microsecond, 500 * time.Microsecond, time.Millisecond, 2500 * time.Microsecond,
	5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, time.Second,
}

// applyTimes is a histogram of the time from writing a frame to a ring until it is applied. It belongs to the
// lane's goroutine.
type applyTimes struct {
	counts [len(applyBounds) + 1]uint64 // per bucket; the last has no upper bound
	sum    time.Duration                // of all samples
}

func (a *applyTimes) add(d time.Duration) {
	i := 0
	for i < len(applyBounds) && d > applyBounds[i] {
		i++
	}
	a.counts[i]++
	a.sum += d
}

func (a *applyTimes) histogram() indexer.Histogram {
	return indexer.Histogram{Bounds: applyBounds[:], Counts: append([]uint64(nil), a.counts[:]...), Sum: a.sum}
}
