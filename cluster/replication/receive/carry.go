package receive

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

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
			w.o.log.Info("a copy is not as its new reader has seen it, and is filled again", "slot", m.SlotIncarnation.String(), "partition", l.Partition, "reader", w.carrier.session.Peer)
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
