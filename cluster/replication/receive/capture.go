package receive

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// observedReplica is a replica's state and position, loaded before a capture that does not stop its writer.
type observedReplica struct {
	partition              indexer.PartitionID
	record                 *record // nil = there is no such replica
	state, epoch, sequence uint64
	// capture sets these. stable: the state is unchanged. exact: so is the position, so no frame was written.
	stable, exact bool
}

// observe loads the positions of replicas. A later capture contains at least the frames up to them, once those
// are applied.
func (o *Owner) observe(l wire.SlotIncarnation, partitions []indexer.PartitionID) []observedReplica {
	sl, out := o.table.lookup(l.Group, l.Slot), make([]observedReplica, len(partitions))
	for i, p := range partitions {
		x := &out[i]
		x.partition = p
		if sl != nil && sl.incarnation.Load() == l.Incarnation {
			x.record = sl.group.record(p, l.Slot)
		}
		if r := x.record; r != nil {
			x.state, x.epoch, x.sequence = r.state.Load(), r.epoch.Load(), r.sequence.Load()
		}
	}
	return out
}

// captured is the content of some replicas of a slot at one moment. It must be closed.
type captured struct {
	indexer.Captured
	slot     wire.SlotIncarnation
	replicas []observedReplica
}

func (o *Owner) capture(ctx context.Context, l wire.SlotIncarnation, replicas []observedReplica) (captured, error) {
	partitions := make([]indexer.PartitionID, len(replicas))
	for i, x := range replicas {
		partitions[i] = x.partition
	}
	c, err := o.index.Capture(ctx, l.Group, l.Slot, partitions)
	if err != nil {
		return captured{}, fmt.Errorf("dump %v: %w", l, err)
	}
	for i, now := range o.observe(l, partitions) { // the carrier or a fault may have closed a replica meanwhile
		x := &replicas[i]
		x.stable = now.state&^written == x.state&^written
		x.exact = x.stable && now.epoch == x.epoch && now.sequence == x.sequence
	}
	return captured{c, l, replicas}, nil
}

// reserve makes space in dst for the encoded replicas, if their runs are long.
func (c captured) reserve(dst []byte) []byte {
	const emptyReplica = 32
	return slices.Grow(dst, c.Blocks()*(buffers.Dumped+2)+len(c.replicas)*emptyReplica)
}

// appendReplica encodes the i-th replica, and returns its number of blocks.
func (c captured) appendReplica(ctx context.Context, dst []byte, i int) (_ []byte, blocks uint64, err error) {
	x := &c.replicas[i]
	extents, err := c.Take(ctx, i)
	if err != nil {
		return nil, 0, err
	}
	for i := range extents {
		blocks += uint64(len(extents[i].Locals))
	}
	return wire.AppendReplica(dst, wire.Replica{Partition: x.partition, Open: true, AssignmentEpoch: x.epoch, Sequence: x.sequence, Extents: extents}), blocks, nil
}

// dump encodes and closes a capture. Replicas that are not intact are encoded as closed, without content.
func (o *Owner) dump(ctx context.Context, c captured, peek bool) (out []byte, err error) {
	defer c.Close()
	fail := func(err error) ([]byte, error) { return nil, fmt.Errorf("dump %v: %w", c.slot, err) }
	ctx, cancel := context.WithTimeout(ctx, o.cfg.DumpTTL)
	defer cancel()
	buffer := o.cfg.Buffers.Open(buffers.Dump)
	defer buffer.Release()
	if err := buffer.Grow(ctx, c.Blocks()*buffers.Encoding); err != nil {
		return fail(err)
	}
	// Waiting for a retained dump could deadlock, because its peer may in turn be waiting for memory. Resyncs can
	// be throttled, so theirs do not hold up an adoption.
	size, budget := int64(c.Blocks()*buffers.Dumped), o.dumps.budget(o.cfg.MaxDumps, o.cfg.DumpBytes)
	short := size > budget || size > buffers.Piece && o.cfg.Buffers.Available() < 0
	if budget <= 0 || short && o.dumps.retainsLarge(peek) {
		return fail(ErrBusy)
	}
	out = c.reserve(nil)
	adopting := peek && o.reported(c.slot)
	for i, x := range c.replicas {
		// A closed replica may have missed a frame, which a position that repeats does not show.
		doubtful := phase(x.state) == closed && transfer.Repeats(x.sequence) && !adopting
		if !intact(x.state) || !x.stable || doubtful {
			out = wire.AppendReplica(out, wire.Replica{Partition: x.partition})
			continue
		}
		out, _, err = c.appendReplica(ctx, out, i)
		if err != nil {
			return fail(err)
		}
		if int64(len(out)) > o.cfg.DumpBytes {
			return fail(ErrLarge)
		}
		if int64(len(out)) > budget {
			return fail(ErrBusy)
		}
	}
	buffer.Advance(len(out))
	o.count.dumps.Add(1)
	o.count.dumpBytes.Add(uint64(len(out)))
	return out, nil
}
