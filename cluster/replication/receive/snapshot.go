package receive

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// ErrLarge means that a slot's dump exceeds the limit passed to Save, or Config.DumpBytes.
var ErrLarge = errors.New("slot too large")

// maxSaveAttempts is how often Save tries to capture a replica that keeps changing. An attempt takes about a
// millisecond at any size, and a replica receives only a few frames per second.
const maxSaveAttempts = 12

// noteMask selects the bits of a cursor's digest that hold slot state other than blocks. The remaining bits
// are the digest of a batch (see cluster/stream).
const noteMask = 1<<16 - 1

// Incarnations yields the current incarnation of every slot that has one here.
func (o *Owner) Incarnations(yield func(wire.SlotIncarnation) bool) {
	for _, g := range elements(&o.table.groups) {
		if g == nil {
			continue
		}
		for sl := range g.allSlots {
			if incarnation := sl.incarnation.Load(); incarnation != 0 && !yield(wire.SlotIncarnation{Group: g.id, Slot: sl.number, Incarnation: incarnation}) {
				return
			}
		}
	}
}

// Saved is the result of Save.
type Saved struct {
	Dump     []byte // dst, followed by the replicas in the format of wire.DecodeReplicas
	Replicas int    // number of replicas saved
	Blocks   uint64 // number of live block names in them
	// Cursor is valid for all saved replicas. It is zero if no cursor is.
	Cursor wire.Cursor
}

// Save appends a dump of the slot's intact replicas to dst. Each replica is dumped at a frame boundary, with
// the applied position of that frame.
//
// Sessions and lanes keep running. A replica that is written during its capture is captured again, and is omitted
// after maxSaveAttempts. A replica that stops being intact is omitted. So are partitions for which held
// returns false: a former owner's leftover lacks later batches, which the cursor includes.
//
// The error wraps ErrLarge if the dump would exceed limit bytes, and ErrIncarnation if the incarnation has ended.
func (o *Owner) Save(ctx context.Context, dst []byte, l wire.SlotIncarnation, limit int, held func(indexer.PartitionID) bool) (Saved, error) {
	fail := func(err error) (Saved, error) { return Saved{}, fmt.Errorf("save %v: %w", l, err) }
	sl := o.table.lookup(l.Group, l.Slot)
	if sl == nil {
		return fail(ErrIncarnation)
	}
	// Read the cursor first, so that the dumps made afterwards contain all batches up to it.
	sl.mu.Lock()
	c := sl.mu.cursor
	sl.mu.Unlock()
	var rest []indexer.PartitionID
	for p := range sl.group.ofSlot(l.Slot) {
		rest = append(rest, p)
	}
	out := Saved{Dump: dst}
	for try := 0; try < maxSaveAttempts && len(rest) > 0; try++ {
		var err error
		if rest, err = o.saveUnchanged(ctx, &out, l, rest, limit, held); err != nil {
			return fail(err)
		}
		if len(out.Dump)-len(dst) > limit {
			return fail(ErrLarge)
		}
	}
	if sl.incarnation.Load() != l.Incarnation {
		return fail(ErrIncarnation)
	}
	// Discard the cursor if its incarnation, epoch or state bits have changed: the newer state describes frames
	// that may be in the dump.
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if now := sl.mu.cursor; c.Incarnation != l.Incarnation || now.Incarnation != c.Incarnation || now.AssignmentEpoch != c.AssignmentEpoch || (now.Digest^c.Digest)&noteMask != 0 {
		c = wire.Cursor{}
	}
	out.Cursor = c
	return out, nil
}

// saveUnchanged makes one attempt of Save, and returns the partitions that need another.
func (o *Owner) saveUnchanged(ctx context.Context, out *Saved, l wire.SlotIncarnation, partitions []indexer.PartitionID, limit int, held func(indexer.PartitionID) bool) (again []indexer.PartitionID, err error) {
	replicas := o.observe(l, partitions)
	// Wait until the index has applied the frames up to the loaded positions.
	if err := o.quiesce(ctx, l.Group, l.Slot, nil); err != nil {
		return nil, err
	}
	c, err := o.capture(ctx, l, replicas)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if c.Blocks()*buffers.Dumped > limit {
		return nil, ErrLarge
	}
	buffer := o.cfg.Buffers.Open(buffers.Dump)
	defer buffer.Release()
	if err := buffer.Grow(ctx, c.Blocks()*buffers.Encoding); err != nil {
		return nil, err
	}
	out.Dump = c.reserve(out.Dump)
	for i, x := range c.replicas {
		switch {
		case !intact(x.state): // closed or in a resync; a later Save includes it once it is in sync
		case !x.exact:
			again = append(again, x.partition)
		case held(x.partition): // any other may be behind the cursor that Save has read
			dump, blocks, err := c.appendReplica(ctx, out.Dump, i)
			if err != nil {
				return nil, err
			}
			out.Dump, out.Replicas, out.Blocks = dump, out.Replicas+1, out.Blocks+blocks
		}
	}
	return again, nil
}

// Enter gives a starting owner the incarnations that are live at a Raft index at which the log already lists
// this process. All other incarnations up to that index have ended, and Retire will not be called for them.
// The owner must refuse them: an ingest node that has not seen the end may still send their frames, while
// the slot ID may be about to be reused. Call Enter before Keep and Run.
func (o *Owner) Enter(index uint64, incarnations iter.Seq[wire.SlotIncarnation]) {
	for l := range incarnations {
		if inBounds(l.Group, l.Slot) {
			o.table.slot(l.Group, l.Slot).retired.Store(l.Incarnation - 1)
		}
	}
	o.table.initialRetired.Store(index)
}

// Keep registers replicas that an earlier process saved and that the caller has restored into the index.
// They are closed but intact, so only an ingest node that calls Adopt can continue them. A resync replaces
// them, and the end of the incarnation purges them.
//
// c is the cursor that is valid for them, or zero. filled lists the partitions with content. If the
// incarnation has ended or the slot has a newer one, Keep does nothing and reports false, and the caller must
// purge the content. Call Keep before Run.
func (o *Owner) Keep(l wire.SlotIncarnation, positions []wire.AppliedPosition, filled map[indexer.PartitionID]bool, c wire.Cursor) bool {
	if c.Incarnation != l.Incarnation {
		c = wire.Cursor{}
	}
	epoch := c.AssignmentEpoch
	for _, x := range positions {
		epoch = max(epoch, x.AssignmentEpoch)
	}
	if _, v := o.admit(transfer.MessageClaim, header(l, epoch, 0), noCarrier); v == transfer.RefusedIncarnation {
		return false
	}
	sl := o.table.slot(l.Group, l.Slot)
	for _, x := range positions {
		if x.Partition >= maxPartitions {
			continue
		}
		r := o.table.ensureRecord(sl.group, x.Partition, l.Slot)
		r.epoch.Store(sl, x.AssignmentEpoch)
		r.sequence.Store(x.Sequence)
		s := state(closed | kept)
		if filled[x.Partition] {
			s |= written
		}
		r.state.Store(sl, s)
	}
	sl.mayHaveKept.Store(true)
	sl.mu.Lock()
	defer sl.mu.Unlock()
	sl.mu.cursor = c
	return true
}
