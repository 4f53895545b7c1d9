package owner

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

// frame applies a frame if its copy is open, of this life, written by the session of w,
// and not fenced off; otherwise it is ignored and counted.
func (w *worker) frame(ctx context.Context, m *copywire.Message) error {
	h := m.Frame.Header()
	sl, r := w.o.table.find(h.Group, h.Partition, h.Slot)
	if r == nil || !sl.current(&h) {
		if sl, err := w.admit(ctx, transfer.MessageFrame, h, w.id); sl == nil {
			return err
		}
	}
	s := r.load()
	if (phase(s) < filled || carrierOf(s) != w.id) && (r == nil || !w.o.cfg.broken.closedFrame) {
		w.o.count.ignored[ignoredClosed].Add(1)
		return nil
	}
	r.touch(s)
	if r.tenure.Load() != h.Tenure {
		r.tenure.Store(h.Tenure)
	}
	r.sequence.Store(h.Sequence)
	w.o.count.frames.Add(1)
	return w.write(r, h, m.Frame)
}

// write hands a frame to the index. One that breaks the format closes its copy; other
// errors end the session.
func (w *worker) write(r *record, h indexer.Header, f indexer.Frame) error {
	err := w.writer.Write(f)
	if errors.Is(err, indexer.ErrFrame) {
		w.o.fault(r, h, err)
		return nil
	}
	return err
}

// quiesce waits until the index has applied what others have said of a slot. What
// the session of w said is applied first: so no two of them wait for each other.
func (w *worker) quiesce(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
	if w.o.cfg.broken.adoptNoWait {
		return nil
	}
	if err := w.writer.Flush(ctx); err != nil {
		return err
	}
	w.settle()
	defer w.unsettle()
	return w.o.quiesce(ctx, g, s, w)
}

func (o *Owner) quiesce(ctx context.Context, g indexer.GroupID, s indexer.Slot, but *worker) error {
	if err := o.awaitAll(ctx, but); err != nil {
		return err
	}
	if o.cfg.FlushLocal != nil {
		return o.cfg.FlushLocal(ctx, g, s)
	}
	return nil
}

// fill takes a part of a fill. From the first on the copy is that session's; frames
// are taken behind the last, and it is open when the index has applied that.
func (w *worker) fill(ctx context.Context, m *copywire.Message) error {
	h := m.Frame.Header()
	if !inBounds(h.Group, h.Slot) || h.Partition >= maxPartitions {
		return fmt.Errorf("%w: fill of slot %d of group %d, partition %d", copywire.ErrMessage, h.Slot, h.Group, h.Partition)
	}
	if m.First {
		if ok, err := w.beginFill(ctx, h); !ok {
			return err
		}
	}
	sl, _ := w.o.admit(transfer.MessageSequel, h, w.id)
	if sl == nil {
		return nil
	}
	r := sl.group.record(h.Partition, h.Slot)
	s := r.load()
	if phase(s) != filling || carrierOf(s) != w.id || r.tenure.Load() != h.Tenure {
		w.o.count.ignored[ignoredClosed].Add(1)
		return nil
	}
	if err := w.write(r, h, m.Frame); err != nil || !m.Last {
		return err
	}
	r.sequence.Store(h.Sequence)
	if w.o.cfg.broken.openFaulty {
		r.state.Store(makeState(filled, w.id, 0) | written)
	} else if !r.state.CompareAndSwap(s, makeState(filled, w.id, 0)|written) {
		return nil // refused meanwhile
	}
	w.filled = append(w.filled, r)
	w.o.count.fills.Add(1)
	return nil
}

func (w *worker) beginFill(ctx context.Context, h indexer.Header) (bool, error) {
	sl, err := w.admit(ctx, transfer.MessageClaim, h, w.id)
	if sl == nil {
		return false, err
	}
	// Only now: the records of a group without lives are dropped at any moment.
	r := w.o.table.ensureRecord(sl.group, h.Partition, h.Slot)
	if s := r.state.Load(); phase(s) != closed && carrierOf(s) != w.id {
		// Another writer of the same tenure. There is none, unless this node took over
		// from itself.
		r.close(carrierOf(s), false)
		if sl, err := w.awaitTurn(ctx, h, w.id); sl == nil {
			return false, err
		}
	}
	sl.outdate(h.Tenure)
	for !w.o.beginResync(r, w.id, h.Tenure) {
		if err := w.o.sweeping.await(ctx); err != nil {
			return false, err
		}
	}
	return true, nil
}

// openFresh opens copies of a fresh life: empty, so complete.
func (w *worker) openFresh(ctx context.Context, m *copywire.Message) error {
	g, h, err := w.claim(ctx, m)
	if g == nil {
		return err
	}
	for _, h.Partition = range m.Partitions {
		if h.Partition >= maxPartitions {
			return fmt.Errorf("%w: open of %v, partition %d", copywire.ErrMessage, m.SlotLife, h.Partition)
		}
		r := w.o.table.ensureRecord(g, h.Partition, m.Slot)
		if !w.o.openRecord(r, w.id, m.Tenure) {
			// Its sender does not know that there was content: it has to be filled.
			w.o.count.ignored[ignoredReopen].Add(1)
			w.o.report(h, w.carrier, "opened as new, but it has had content")
		}
	}
	return nil
}

// claim makes the life and the tenure of a message those of its slot. No group: the
// message is not to be carried out.
func (w *worker) claim(ctx context.Context, m *copywire.Message) (*group, indexer.Header, error) {
	h := header(m.SlotLife, m.Tenure, 0)
	if !inBounds(m.Group, m.Slot) {
		return nil, h, fmt.Errorf("%w: %v of %v", copywire.ErrMessage, m.Kind, m.SlotLife)
	}
	sl, err := w.admit(ctx, transfer.MessageClaim, h, noCarrier)
	if sl == nil {
		return nil, h, err
	}
	return sl.group, h, nil
}

// openRecord opens an empty copy. It reports whether it is one.
func (o *Owner) openRecord(r *record, carrier uint32, tenure uint64) bool {
	s := r.state.Load()
	if s&written != 0 && !o.cfg.broken.reopen {
		if s != freeing {
			r.state.CompareAndSwap(s, written)
		}
		return false
	}
	r.tenure.Store(tenure)
	r.sequence.Store(0)
	return r.state.CompareAndSwap(s, makeState(open, carrier, o.version.Add(1)))
}

// close closes copies that a carrier writes.
func (o *Owner) close(l copywire.SlotLife, tenure uint64, partitions []indexer.PartitionID, carrier uint32) {
	for _, p := range partitions {
		if sl, _ := o.admit(transfer.MessageSequel, header(l, tenure, p), carrier); sl != nil {
			sl.group.record(p, l.Slot).close(carrier, false)
		}
	}
}

// noteCursor keeps the cursor of a slot, unless its tenure is fenced off. It holds for what
// its sender has open here. A copy that was kept when an earlier session ended, or that an
// earlier reader had open, and that has not been carried on or filled since, lacks what came
// between, so nobody may go on with it any more. It reports whether the slot is known here.
func (o *Owner) noteCursor(c copywire.Cursor) bool {
	sl := o.table.lookup(c.Group, c.Slot)
	if sl == nil {
		return false
	}
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if o.admitLocked(sl, transfer.MessageSequel, header(c.SlotLife, c.Tenure, 0), noCarrier) == transfer.Admitted {
		if old := sl.mu.cursor; (old.Life != c.Life || c.Sequence > old.Sequence) && sl.keeps.Swap(false) && !o.cfg.broken.cursorForKept {
			for _, r := range sl.group.ofSlot(c.Slot) {
				r.give(c.Tenure)
			}
		}
		sl.mu.cursor = c
	}
	return true
}

// outdate forgets the cursor of an earlier tenure: what a later one fills may not be as
// far, since it was the best that could be reached.
func (sl *slot) outdate(tenure uint64) {
	sl.mu.Lock()
	defer sl.mu.Unlock()
	if sl.mu.cursor.Tenure < tenure {
		sl.mu.cursor = copywire.Cursor{}
	}
}
