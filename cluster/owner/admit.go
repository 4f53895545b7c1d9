package owner

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

// gate loads the slot's gate. Without sl.mu, the fence is no older than the epoch.
func (sl *slot) gate() transfer.Gate {
	g := transfer.Gate{Life: sl.life.Load(), Epoch: sl.tenure.Load(), Retired: sl.retired.Load()}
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
	if next.Life != old.Life {
		sl.life.Store(0)
		for _, r := range sl.group.ofSlot(sl.number) {
			r.state.Store(0)
			r.tenure.Store(0)
			r.sequence.Store(0)
		}
		sl.mu.cursor = copywire.Cursor{}
	}
	sl.tenure.Store(next.Epoch)
	if next.Life != old.Life || old.Epoch == 0 {
		sl.alone.Store(next.Epoch)
	} else if next.Epoch != old.Epoch {
		sl.keeps.Store(true)
	}
	sl.life.Store(next.Life)
}

// current reports that admit would accept h and change nothing. It is inlined for frames.
func (sl *slot) current(h *indexer.Header) bool {
	return sl.life.Load() == h.Life && sl.tenure.Load() == h.Tenure
}

// admit decides on a message for the replica that h names and carrier writes; noCarrier stands for
// a message about the whole slot. It returns the slot if the message is admitted.
func (o *Owner) admit(kind transfer.MessageKind, h indexer.Header, carrier uint32) (*slot, transfer.Verdict) {
	sl := o.table.lookup(h.Group, h.Slot)
	if sl == nil && kind == transfer.MessageClaim && inBounds(h.Group, h.Slot) {
		sl = o.table.slot(h.Group, h.Slot)
	}
	if sl == nil {
		o.count.ignored[ignoredLife].Add(1)
		return nil, transfer.RefusedLife
	}
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if v := o.admitLocked(sl, kind, h, carrier); v != transfer.Admitted {
		return nil, v
	}
	return sl, transfer.Admitted
}

// admitLocked is the only place that refuses by incarnation or epoch. A replica that it takes out
// of service stays whole up to its label, for a failover.
func (o *Owner) admitLocked(sl *slot, kind transfer.MessageKind, h indexer.Header, carrier uint32) transfer.Verdict {
	old := sl.gate()
	next, v := old.Admit(kind, h.Life, h.Tenure)
	if next != old {
		sl.become(next)
	}
	if v == transfer.Admitted || v == transfer.RefusedEpoch && kind == transfer.MessageFrame && o.cfg.broken.oldTenure {
		return transfer.Admitted
	}
	o.count.ignored[ignoredFor[v]].Add(1)
	// This node releases a stream only after it has applied its own writes, so it misses none.
	r := sl.group.record(h.Partition, h.Slot)
	if carrier != localCarrier && phase(r.load()) >= filled && v.Outdates(r.tenure.Load(), h.Tenure) && r.close(carrier, true) {
		sl.keeps.Store(true)
	}
	return v
}

// admit is Owner.admit for a message that may bring a new epoch over a session. It also waits until
// nothing of older epochs is on its way to the index, because whatever raised the epoch need not
// have waited. A nil slot means that the message is not to be applied.
func (w *worker) admit(ctx context.Context, kind transfer.MessageKind, h indexer.Header, carrier uint32) (*slot, error) {
	sl, _ := w.o.admit(kind, h, carrier)
	if sl == nil || sl.alone.Load() == h.Tenure || kind == transfer.MessageFrame && w.o.cfg.broken.oldTenure {
		return sl, nil
	}
	return w.awaitTurn(ctx, h, carrier)
}

// awaitTurn waits for the other writers of a slot. They do not wait for w meanwhile, so h has to
// be admitted again.
func (w *worker) awaitTurn(ctx context.Context, h indexer.Header, carrier uint32) (*slot, error) {
	if err := w.quiesce(ctx, h.Group, h.Slot); err != nil {
		return nil, fmt.Errorf("tenure %d of slot %d of group %d: %w", h.Tenure, h.Slot, h.Group, err)
	}
	sl, _ := w.o.admit(transfer.MessageSequel, h, carrier)
	if sl != nil {
		sl.alone.Store(h.Tenure)
	}
	return sl, nil
}

func header(l copywire.SlotLife, tenure uint64, p indexer.PartitionID) indexer.Header {
	return indexer.Header{Group: l.Group, Slot: l.Slot, Life: l.Life, Tenure: tenure, Partition: p}
}

// SetFence refuses all assignment epochs of an incarnation below tenure, also if its first message
// arrives later. Their replicas cannot be read until they are carried into a later epoch, except
// those of the epoch readable (rule H3); 0 = none. It does not wait.
func (o *Owner) SetFence(l copywire.SlotLife, tenure, readable uint64) {
	o.fence(l, func(transfer.Fence) transfer.Fence {
		return transfer.Fence{Life: l.Life, Epoch: tenure, Readable: readable}
	})
}

// Fence is SetFence without a readable epoch, but does not end a handover to the same epoch.
func (o *Owner) Fence(l copywire.SlotLife, tenure uint64) {
	o.fence(l, func(f transfer.Fence) transfer.Fence {
		if f.Life != l.Life || f.Epoch != tenure {
			f = transfer.Fence{Life: l.Life, Epoch: tenure}
		}
		return f
	})
}

// BeginHandover is SetFence(l, to, from). The returned function ends the handover.
func (o *Owner) BeginHandover(l copywire.SlotLife, from, to uint64) (end func()) {
	o.SetFence(l, to, from)
	return func() { o.SetFence(l, to, 0) }
}

func (o *Owner) fence(l copywire.SlotLife, next func(transfer.Fence) transfer.Fence) {
	if inBounds(l.Group, l.Slot) && l.Life != 0 {
		o.table.slot(l.Group, l.Slot).update(func(g transfer.Gate) transfer.Gate { return g.Fenced(next(g.Fence)) })
	}
}

// update applies a transition to the slot's gate and returns the result.
func (sl *slot) update(step func(transfer.Gate) transfer.Gate) transfer.Gate {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	next := step(sl.gate())
	sl.become(next)
	return next
}
