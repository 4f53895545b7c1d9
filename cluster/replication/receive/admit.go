package receive

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// gate loads the slot's gate. Even without sl.mu, the fence that it returns is no older than the epoch.
func (sl *slot) gate() transfer.Gate {
	g := transfer.Gate{Incarnation: sl.incarnation.Load(), Epoch: sl.epoch.Load(), Retired: sl.retired.Load()}
	if f := sl.fence.Load(); f != nil {
		g.Fence = *f
	}
	return g
}

// become stores the slot's next gate. The caller holds sl.mu. A slot ID is given to a new
// incarnation only after the old one is purged (rule G2), so nothing writes its records meanwhile.
func (sl *slot) become(next transfer.Gate) {
	old := sl.gate()
	if next.Fence != old.Fence {
		sl.fence.Store(new(next.Fence))
	}
	sl.retired.Store(next.Retired)
	if next.Incarnation != old.Incarnation {
		sl.incarnation.Store(sl, 0)
		for _, r := range sl.group.ofSlot(sl.number) {
			r.state.Store(sl, 0)
			r.epoch.Store(sl, 0)
			r.sequence.Store(0)
		}
		sl.mu.cursor = wire.Cursor{}
	}
	sl.epoch.Store(sl, next.Epoch)
	if next.Incarnation != old.Incarnation || old.Epoch == 0 {
		sl.quiescedEpoch.Store(next.Epoch)
	} else if next.Epoch != old.Epoch {
		sl.mayHaveKept.Store(true)
	}
	sl.incarnation.Store(sl, next.Incarnation)
}

// current reports whether admit would accept h without changing the gate. It is the inlined fast path for
// frames.
func (sl *slot) current(h *indexer.Header) bool {
	return sl.incarnation.Load() == h.Incarnation && sl.epoch.Load() == h.AssignmentEpoch
}

// admit checks a message from carrier for the replica that h names. Pass noCarrier for a message about the
// whole slot. It returns the slot if the message is admitted, and nil otherwise.
func (o *Owner) admit(kind transfer.MessageKind, h indexer.Header, carrier uint32) (*slot, transfer.Verdict) {
	sl := o.table.lookup(h.Group, h.Slot)
	if sl == nil && kind == transfer.MessageClaim && inBounds(h.Group, h.Slot) {
		sl = o.table.slot(h.Group, h.Slot)
	}
	if sl == nil {
		o.count.ignored[ignoredIncarnation].Add(1)
		return nil, transfer.RefusedIncarnation
	}
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if v := o.admitLocked(sl, kind, h, carrier); v != transfer.Admitted {
		return nil, v
	}
	return sl, transfer.Admitted
}

// admitLocked is the only place that refuses a message by incarnation or epoch. If a refusal closes an open
// replica, that replica stays intact, so that a failover can adopt it. The caller holds sl.mu.
func (o *Owner) admitLocked(sl *slot, kind transfer.MessageKind, h indexer.Header, carrier uint32) transfer.Verdict {
	old := sl.gate()
	next, v := old.Admit(kind, h.Incarnation, h.AssignmentEpoch)
	if next != old {
		sl.become(next)
	}
	if v == transfer.Admitted {
		return transfer.Admitted
	}
	o.count.ignored[ignoredFor[v]].Add(1)
	// Local replicas stay open: this node releases a stream only after it has applied its own writes.
	r := sl.group.record(h.Partition, h.Slot)
	if carrier != localCarrier && phase(r.load()) >= resynced && v.Outdates(r.epoch.Load(), h.AssignmentEpoch) && r.close(sl, carrier, true) {
		sl.mayHaveKept.Store(true)
	}
	return v
}

// admit is Owner.admit for a session's message that may introduce a new epoch. It also waits until no frame
// of an older epoch is in flight to the index, because the call that raised the epoch may not have waited.
// A nil slot means that the message must not be applied.
func (w *sessionWorker) admit(ctx context.Context, kind transfer.MessageKind, h indexer.Header, carrier uint32) (*slot, error) {
	sl, _ := w.o.admit(kind, h, carrier)
	if sl == nil || sl.quiescedEpoch.Load() == h.AssignmentEpoch {
		return sl, nil
	}
	return w.awaitTurn(ctx, h, carrier)
}

// awaitTurn waits until the slot's other writers have applied their writes. They do not wait for w
// meanwhile and may raise the epoch, so h is admitted again afterwards.
func (w *sessionWorker) awaitTurn(ctx context.Context, h indexer.Header, carrier uint32) (*slot, error) {
	if err := w.quiesce(ctx, h.Group, h.Slot); err != nil {
		return nil, fmt.Errorf("assignment epoch %d of slot %d of group %d: %w", h.AssignmentEpoch, h.Slot, h.Group, err)
	}
	sl, _ := w.o.admit(transfer.MessageSequel, h, carrier)
	if sl != nil {
		sl.quiescedEpoch.Store(h.AssignmentEpoch)
	}
	return sl, nil
}

func header(l wire.SlotIncarnation, epoch uint64, p indexer.PartitionID) indexer.Header {
	return indexer.Header{Group: l.Group, Slot: l.Slot, Incarnation: l.Incarnation, AssignmentEpoch: epoch, Partition: p}
}

// SetFence refuses all assignment epochs below epoch for an incarnation, even if the incarnation's first
// message arrives later. Replicas of those epochs are unreadable until they are carried into a later epoch.
// Replicas of the epoch readable are exempt (rule H3); 0 exempts none. SetFence does not block.
func (o *Owner) SetFence(l wire.SlotIncarnation, epoch, readable uint64) {
	if !inBounds(l.Group, l.Slot) || l.Incarnation == 0 {
		return
	}
	fence := transfer.Fence{Incarnation: l.Incarnation, Epoch: epoch, Readable: readable}
	o.table.slot(l.Group, l.Slot).update(func(g transfer.Gate) transfer.Gate { return g.Fenced(fence) })
}

// update applies a transition to the slot's gate under sl.mu and returns the result.
func (sl *slot) update(step func(transfer.Gate) transfer.Gate) transfer.Gate {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	next := step(sl.gate())
	sl.become(next)
	return next
}
