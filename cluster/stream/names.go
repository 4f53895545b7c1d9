package stream

import (
	"context"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// A standalone node's index omits engine hashes, because the translators have them (see indexer.Name). This file
// supplies them to the index's dumps.

// namedCapture is the content of a slot in the index and in its translator, after the same batch.
type namedCapture struct {
	replicas indexer.Captured // nil if the incarnation has no translator
	names    *translate.Names
	err      error
}

// DumpSlot visits the blocks of an incarnation in some partitions of an index that omits engine hashes.
func (m *Manager) DumpSlot(ctx context.Context, index indexer.Index, of SlotIncarnation, partitions []indexer.PartitionID, visit func(indexer.Extent) error) error {
	c := m.capture(ctx, index, of, partitions)
	if c.replicas == nil {
		return c.err
	}
	defer c.replicas.Close()
	for i := range partitions {
		extents, err := c.replicas.Take(ctx, i)
		if err != nil {
			return err
		}
		for _, x := range extents {
			c.names.Resolve(&x)
			if err := visit(x); err != nil {
				return err
			}
		}
	}
	return nil
}

// SlotIncarnation names the user of a slot ID.
type SlotIncarnation struct {
	Group       indexer.GroupID
	Slot        indexer.Slot
	Incarnation uint64
}

// capture runs on the slot's loop, because the next batch may give a name to another block. The loop waits only for
// the frames that it has written, and not for the dump.
func (m *Manager) capture(ctx context.Context, index indexer.Index, of SlotIncarnation, partitions []indexer.PartitionID) namedCapture {
	l, source := m.loopOfSlot(of.Group, of.Slot)
	if l == nil {
		return namedCapture{}
	}
	result := make(chan namedCapture)
	posted := l.tl.Post(func() {
		var c namedCapture
		if sl := l.translatingSlot(source, of.Slot); sl != nil && sl.Reg.Incarnation == of.Incarnation {
			c.names = sl.Tr.Names()
			if c.err = l.w.Flush(ctx); c.err == nil {
				c.replicas, c.err = index.Capture(ctx, of.Group, of.Slot, partitions)
			}
		}
		select {
		case result <- c:
		case <-ctx.Done():
			if c.replicas != nil {
				c.replicas.Close()
			}
		}
	})
	if !posted {
		return namedCapture{err: ErrStopped}
	}
	select {
	case c := <-result:
		return c
	case <-ctx.Done():
		return namedCapture{err: context.Cause(ctx)}
	}
}

// loopOfSlot returns the source that feeds a slot, and its loop. That is nil if this node does not ingest the slot.
func (m *Manager) loopOfSlot(g indexer.GroupID, s indexer.Slot) (_ *loop, source uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.view == nil {
		return nil, 0
	}
	spec, _ := m.mu.view.SlotSource(uint32(g), uint32(s))
	if e := m.mu.entries[spec.ID]; e != nil {
		return e.loop, spec.ID
	}
	return nil, 0
}

// translatingSlot returns the source's slot with an ID, or nil if there is none with a translator.
func (l *loop) translatingSlot(source uint64, id indexer.Slot) *slot {
	if s := l.sources[source]; s != nil {
		for _, sl := range s.slots {
			if sl.Tr != nil && sl.Reg.Slot == uint32(id) {
				return sl
			}
		}
	}
	return nil
}
