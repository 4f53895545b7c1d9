package receive

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// frame applies a frame if the gate admits it and its replica is open or resynced and carried by w.
// Otherwise the frame is ignored and counted.
func (w *sessionWorker) frame(ctx context.Context, m *wire.Message) error {
	h := m.Frame.Header()
	sl, r := w.o.table.find(h.Group, h.Partition, h.Slot)
	if r == nil || !sl.current(&h) {
		if admitted, err := w.admit(ctx, transfer.MessageFrame, h, w.id); admitted == nil {
			return err
		}
	}
	s := r.load()
	if phase(s) < resynced || carrierOf(s) != w.id {
		w.o.count.ignored[ignoredClosed].Add(1)
		return nil
	}
	r.markWritten(sl, s)
	r.epoch.Store(sl, h.AssignmentEpoch)
	r.sequence.Store(h.Sequence)
	w.o.count.frames.Add(1)
	return w.write(sl, r, h, m.Frame)
}

// write passes a frame to the index. A malformed frame closes only its replica. Other errors are returned
// and end the session.
func (w *sessionWorker) write(sl *slot, r *record, h indexer.Header, f indexer.Frame) error {
	err := w.writer.Write(f)
	if errors.Is(err, indexer.ErrFrame) {
		w.o.fault(sl, r, h, err)
		return nil
	}
	return err
}

// quiesce waits until the index has applied the other writers' frames for a slot. It flushes w's own frames
// first, so that two workers never wait for each other.
func (w *sessionWorker) quiesce(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
	if err := w.writer.Flush(ctx); err != nil {
		return err
	}
	w.markApplied()
	defer w.markPending()
	return w.o.quiesce(ctx, g, s, w)
}

// quiesce waits until the index has applied the earlier writes of Sweep, of all sessions other than except,
// and of this node's fanout for the given slot.
func (o *Owner) quiesce(ctx context.Context, g indexer.GroupID, s indexer.Slot, except *sessionWorker) error {
	if err := o.awaitAll(ctx, except); err != nil {
		return err
	}
	return o.cfg.FlushLocal(ctx, g, s)
}

// resync handles one Resync message. The first part makes this session the replica's carrier. After the last
// part the replica accepts frames, and it opens once the index has applied that part.
func (w *sessionWorker) resync(ctx context.Context, m *wire.Message) error {
	h := m.Frame.Header()
	if !inBounds(h.Group, h.Slot) || h.Partition >= maxPartitions {
		return fmt.Errorf("%w: resync of slot %d of group %d, partition %d", wire.ErrMessage, h.Slot, h.Group, h.Partition)
	}
	if m.First {
		if ok, err := w.claimForResync(ctx, h); !ok {
			return err
		}
	}
	sl, _ := w.o.admit(transfer.MessageSequel, h, w.id)
	if sl == nil {
		return nil
	}
	r := sl.group.record(h.Partition, h.Slot)
	s := r.load()
	if phase(s) != resyncing || carrierOf(s) != w.id || r.epoch.Load() != h.AssignmentEpoch {
		w.o.count.ignored[ignoredClosed].Add(1)
		return nil
	}
	if err := w.write(sl, r, h, m.Frame); err != nil || !m.Last {
		return err
	}
	sl.dropOlderCursor(h.AssignmentEpoch)
	r.sequence.Store(h.Sequence)
	if !r.state.CompareAndSwap(sl, s, makeState(resynced, w.id, 0)|written) {
		return nil // a fault has closed the replica meanwhile
	}
	w.resynced = append(w.resynced, replica{sl, r})
	w.o.count.resyncs.Add(1)
	return nil
}

// claimForResync admits the first part of a resync and moves the replica to the phase resyncing. It reports
// false if the resync must be ignored.
func (w *sessionWorker) claimForResync(ctx context.Context, h indexer.Header) (bool, error) {
	sl, err := w.admit(ctx, transfer.MessageClaim, h, w.id)
	if sl == nil {
		return false, err
	}
	// Create the record only after admit: a group without incarnations may lose its records at any time.
	r := w.o.table.ensureRecord(sl.group, h.Partition, h.Slot)
	if s := r.state.Load(); phase(s) != closed && carrierOf(s) != w.id {
		// Another carrier still holds the replica, and admit has waited only for older epochs. A writer in
		// the same epoch exists only if this node took the stream over from itself.
		r.close(sl, carrierOf(s), false)
		if sl, err := w.awaitTurn(ctx, h, w.id); sl == nil {
			return false, err
		}
	}
	for !w.o.beginResync(sl, r, w.id, h.AssignmentEpoch) {
		if err := w.o.sweeping.await(ctx); err != nil {
			return false, err
		}
	}
	return true, nil
}

// openFresh handles an Open message. The replicas of a new incarnation are empty, and therefore in sync.
func (w *sessionWorker) openFresh(ctx context.Context, m *wire.Message) error {
	sl, h, err := w.claim(ctx, m)
	if sl == nil {
		return err
	}
	for _, h.Partition = range m.Partitions {
		if h.Partition >= maxPartitions {
			return fmt.Errorf("%w: open of %v, partition %d", wire.ErrMessage, m.SlotIncarnation, h.Partition)
		}
		r := w.o.table.ensureRecord(sl.group, h.Partition, m.Slot)
		if !w.o.openRecord(sl, r, w.id, m.AssignmentEpoch) {
			// The sender does not know that the replica has had content, so request a resync.
			w.o.count.ignored[ignoredReopen].Add(1)
			w.o.report(h, w.carrier, "opened as new, but it has had content")
		}
	}
	return nil
}

// claim admits a message that may begin an incarnation or raise the epoch, and returns its slot.
// A nil slot means that the message must not be applied.
func (w *sessionWorker) claim(ctx context.Context, m *wire.Message) (*slot, indexer.Header, error) {
	h := header(m.SlotIncarnation, m.AssignmentEpoch, 0)
	if !inBounds(m.Group, m.Slot) {
		return nil, h, fmt.Errorf("%w: %v of %v", wire.ErrMessage, m.Kind, m.SlotIncarnation)
	}
	sl, err := w.admit(ctx, transfer.MessageClaim, h, noCarrier)
	return sl, h, err
}

// openRecord opens a replica that has never had content, and reports success. It closes any other replica.
func (o *Owner) openRecord(sl *slot, r *record, carrier uint32, epoch uint64) bool {
	s := r.state.Load()
	if s&written != 0 {
		if s != freeing {
			r.state.CompareAndSwap(sl, s, written)
		}
		return false
	}
	r.epoch.Store(sl, epoch)
	r.sequence.Store(0)
	return r.state.CompareAndSwap(sl, s, makeState(open, carrier, o.version.Add(1)))
}

// close closes those of the given replicas that carrier writes.
func (o *Owner) close(l wire.SlotIncarnation, epoch uint64, partitions []indexer.PartitionID, carrier uint32) {
	var sl *slot
	for _, p := range partitions {
		if sl == nil { // a refusal concerns each replica, and an admission the whole slot
			sl, _ = o.admit(transfer.MessageSequel, header(l, epoch, p), carrier)
		}
		if sl != nil {
			sl.group.record(p, l.Slot).close(sl, carrier, false)
		}
	}
}

// noteCursor stores a slot's cursor unless the gate refuses it, and reports whether the slot is known here.
//
// The cursor is valid only for the replicas that its sender has open here. A replica left by an earlier
// session or ingest node, and neither carried over nor resynced since, lacks the batches in between. When the
// cursor advances, noteCursor abandons such replicas, so that no ingest node continues them.
func (o *Owner) noteCursor(c wire.Cursor) bool {
	sl := o.table.lookup(c.Group, c.Slot)
	if sl == nil {
		return false
	}
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if o.admitLocked(sl, transfer.MessageSequel, header(c.SlotIncarnation, c.AssignmentEpoch, 0), noCarrier) == transfer.Admitted {
		if old := sl.mu.cursor; (old.Incarnation != c.Incarnation || c.Sequence > old.Sequence) && sl.mayHaveKept.Swap(false) {
			for _, r := range sl.group.ofSlot(c.Slot) {
				r.abandon(sl, c.AssignmentEpoch)
			}
		}
		sl.mu.cursor = c
	}
	return true
}

// dropOlderCursor discards the slot's cursor if it predates epoch. A resync in a later epoch copies the best
// reachable replica, which may be behind that cursor. Call it only when the resync completes: until then the
// other intact replicas need the cursor, and a resync that only frees a replica never completes.
func (sl *slot) dropOlderCursor(epoch uint64) {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if sl.mu.cursor.AssignmentEpoch < epoch {
		sl.mu.cursor = wire.Cursor{}
	}
}
