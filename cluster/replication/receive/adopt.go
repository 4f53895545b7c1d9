package receive

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Adopt fences all assignment epochs of a slot below epoch and returns the applied positions of the slot's
// replicas (rule T1). On return, all frames admitted under older epochs are applied, and no more will be
// admitted. The error wraps ErrAssignmentEpoch if a higher epoch is known, and ErrIncarnation if the incarnation has ended.
func (o *Owner) Adopt(ctx context.Context, l wire.SlotIncarnation, epoch uint64) (wire.AppliedPositions, error) {
	fail := func(err error) (wire.AppliedPositions, error) {
		return wire.AppliedPositions{}, fmt.Errorf("adopt %v under assignment epoch %d: %w", l, epoch, err)
	}
	sl, v := o.admit(transfer.MessageClaim, header(l, epoch, 0), noCarrier)
	switch v {
	case transfer.RefusedIncarnation:
		return fail(ErrIncarnation)
	case transfer.RefusedEpoch:
		return fail(ErrAssignmentEpoch)
	}
	if err := o.quiesce(ctx, l.Group, l.Slot, nil); err != nil {
		return fail(err)
	}
	sl.quiescedEpoch.Store(epoch)
	sl.reportedEpoch.Store(epoch)
	positions := o.AppliedPositions(l)
	if sl.epoch.Load() != epoch {
		return fail(ErrAssignmentEpoch)
	}
	return positions, nil
}

// reported reports whether the slot's ingest node got the positions from this process. Those of an earlier process
// may have described other content at a position that repeats.
func (o *Owner) reported(l wire.SlotIncarnation) bool {
	sl := o.table.lookup(l.Group, l.Slot)
	return sl != nil && sl.reportedEpoch.Load() == sl.epoch.Load()
}

// AppliedPositions returns the applied positions of the slot's intact replicas, and its last cursor. The
// positions are exact after Adopt. Before that, they may include frames that are in flight to the index.
func (o *Owner) AppliedPositions(l wire.SlotIncarnation) wire.AppliedPositions {
	var out wire.AppliedPositions
	sl := o.table.lookup(l.Group, l.Slot)
	if sl == nil || sl.incarnation.Load() != l.Incarnation {
		return out
	}
	check := o.newReadCheck(^uint64(0), ^uint64(0))
	out.Replicas = slices.Grow(out.Replicas, len(elements(&sl.group.columns)))
	for p, r := range sl.group.ofSlot(l.Slot) {
		if s := r.state.Load(); intact(s) {
			out.Replicas = append(out.Replicas, wire.AppliedPosition{
				Partition: p, Current: phase(s) == open && check.current(carrierOf(s)), AssignmentEpoch: r.epoch.Load(), Sequence: r.sequence.Load(),
			})
		}
	}
	sl.mu.Lock()
	defer sl.mu.Unlock()
	out.Cursor = sl.mu.cursor
	return out
}

func (o *Owner) serveAdopt(ctx context.Context, _ string, req []byte) ([]byte, error) {
	r, err := wire.DecodeAdoptRequest(req)
	if err != nil {
		return nil, err
	}
	positions, err := o.Adopt(ctx, r.SlotIncarnation, r.AssignmentEpoch)
	if err != nil {
		return nil, err
	}
	return positions.Append(nil), nil
}

// Methods returns the owner's RPC handlers by method name, for link.Hub.Handle.
func (o *Owner) Methods() map[string]link.CallHandler {
	return map[string]link.CallHandler{
		wire.MethodDump: o.serveDump, wire.MethodPeek: o.servePeek, wire.MethodAdopt: o.serveAdopt,
	}
}

// retirement is a queued call of Retire.
type retirement struct {
	slot catalog.Retired
	done func(error)
}

// Retire queues the end of an incarnation: Run refuses its further messages and purges it from the index.
// A goroutine of Run then calls done with nil, or with the error if the purge failed. If Run has ended,
// Retire itself calls done with ErrClosed. done must not block.
func (o *Owner) Retire(r catalog.Retired, done func(error)) {
	o.mu.Lock()
	ended := o.mu.ended
	if !ended {
		o.mu.retires = append(o.mu.retires, retirement{r, done})
	}
	o.mu.Unlock()
	if ended {
		done(fmt.Errorf("retire slot %d of group %d: %w", r.Slot, r.Group, ErrClosed))
		return
	}
	o.signal()
}

// retire performs a batch of retirements. It waits for the sessions' writes once for the whole batch.
func (o *Owner) retire(ctx context.Context, all []retirement) {
	purge := make([]bool, len(all))
	for i, r := range all {
		g, s := indexer.GroupID(r.slot.Group), indexer.Slot(r.slot.Slot)
		if inBounds(g, s) {
			// Do not purge if the slot already has a newer incarnation.
			purge[i] = o.table.slot(g, s).update(func(g transfer.Gate) transfer.Gate { return g.Retire(r.slot.Incarnation) }).Incarnation == 0
		}
	}
	err := o.awaitAll(ctx, nil)
	for i, r := range all {
		failed := err
		if failed == nil && purge[i] {
			// A local replica may be in a resync, whose writer awaitAll does not cover.
			failed = o.cfg.FlushLocal(ctx, indexer.GroupID(r.slot.Group), indexer.Slot(r.slot.Slot))
		}
		if failed == nil && purge[i] {
			failed = o.index.Purge(ctx, indexer.GroupID(r.slot.Group), indexer.Slot(r.slot.Slot))
		}
		if failed != nil && !errors.Is(failed, context.Canceled) {
			o.log.Error("slot not purged", "group", r.slot.Group, "slot", r.slot.Slot, "incarnation", r.slot.Incarnation, "error", failed)
		}
		if failed != nil {
			failed = fmt.Errorf("retire slot %d of group %d, incarnation %d: %w", r.slot.Slot, r.slot.Group, r.slot.Incarnation, failed)
		}
		r.done(failed)
	}
	for _, r := range all {
		o.table.drop(at(&o.table.groups, int(r.slot.Group)))
	}
}

// ForgetGroup frees the slots of a group that has left the catalog, and refuses all its further messages. It does
// nothing until Retire has ended the group's last incarnation on this node.
func (o *Owner) ForgetGroup(g indexer.GroupID) { o.table.remove(at(&o.table.groups, int(g))) }

// carry handles a Carry message, which makes this session the carrier of replicas that another session or
// this node wrote before. Each must be intact and at the position that the sender saw, or else a resync is
// requested. The sender has already fenced all older epochs here (Adopt).
func (w *sessionWorker) carry(ctx context.Context, m *wire.Message) error {
	sl, h, err := w.claim(ctx, m)
	if sl == nil {
		return err
	}
	for _, l := range m.AppliedPositions {
		if l.Partition >= maxPartitions {
			return fmt.Errorf("%w: carry of %v, partition %d", wire.ErrMessage, m.SlotIncarnation, l.Partition)
		}
		// The record may not exist: the sender may have got the position from this node's previous process.
		r := w.o.table.ensureRecord(sl.group, l.Partition, m.Slot)
		if transfer.Repeats(l.Sequence) && !w.o.reported(m.SlotIncarnation) || !w.o.carryRecord(sl, r, l, w.id, m.AssignmentEpoch) {
			h.Partition = l.Partition
			// This is no fault: the process that reported the position may have restarted since.
			w.o.log.Info("replica is not at the position that its new ingest node saw; requesting a resync", "slot", m.SlotIncarnation.String(), "partition", l.Partition, "peer", w.carrier.session.Peer)
			w.o.requestResync(h, w.carrier)
		}
	}
	return nil
}

// carryRecord opens a replica for carrier in epoch if it is intact and at position l. It reports success.
func (o *Owner) carryRecord(sl *slot, r *record, l wire.AppliedPosition, carrier uint32, epoch uint64) bool {
	before := r.state.Load()
	if !intact(before) || r.epoch.Load() != l.AssignmentEpoch || r.sequence.Load() != l.Sequence {
		return false
	}
	if !r.state.CompareAndSwap(sl, before, makeState(open, carrier, o.version.Add(1))|before&written) {
		return false
	}
	r.epoch.Store(sl, epoch)
	return true
}

// CarryLocal makes this node the carrier of replicas that another node, or this node in an earlier epoch,
// wrote before. The caller must have called Adopt. CarryLocal returns the partitions whose replicas were
// intact and at the given positions. The caller must resync the others.
func (o *Owner) CarryLocal(l wire.SlotIncarnation, epoch uint64, positions []wire.AppliedPosition) (out []indexer.PartitionID) {
	for _, x := range positions {
		if sl, r := o.local(l, epoch, x.Partition); r != nil && o.carryRecord(sl, r, x, localCarrier, epoch) {
			out = append(out, x.Partition)
		}
	}
	return out
}
