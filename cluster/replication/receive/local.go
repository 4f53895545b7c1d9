package receive

import (
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// This node's fanout writes the replicas of the slots that this node ingests. It calls the methods in this
// file instead of sending messages over a link. None of them waits for other writers, so the fanout must
// call Adopt before it writes a slot that another node wrote before.

// OpenLocal opens the empty replicas of a new incarnation. Replicas that have had content in this
// incarnation, or whose epoch is fenced, are not opened. NoteLocal then returns false for them.
func (o *Owner) OpenLocal(l wire.SlotIncarnation, epoch uint64, partitions []indexer.PartitionID) {
	for _, p := range partitions {
		if sl, r := o.local(l, epoch, p); r != nil && !o.openRecord(sl, r, localCarrier, epoch) {
			o.count.ignored[ignoredReopen].Add(1)
		}
	}
}

// local admits a claim by this node and returns the replica's slot and record, or nil if the claim is refused.
func (o *Owner) local(l wire.SlotIncarnation, epoch uint64, p indexer.PartitionID) (*slot, *record) {
	if !inBounds(l.Group, l.Slot) || p >= maxPartitions {
		o.count.ignored[ignoredMalformed].Add(1)
		return nil, nil
	}
	if sl, _ := o.admit(transfer.MessageClaim, header(l, epoch, p), localCarrier); sl != nil {
		return sl, o.table.ensureRecord(sl.group, p, l.Slot)
	}
	return nil, nil
}

// BeginLocal begins the resync of a local replica, which is out of sync until EndLocal. It reports whether
// the resync may proceed.
func (o *Owner) BeginLocal(l wire.SlotIncarnation, epoch uint64, p indexer.PartitionID) bool {
	sl, r := o.local(l, epoch, p)
	return r != nil && o.beginResync(sl, r, localCarrier, epoch)
}

// EndLocal opens a local replica at sequence, after the index has applied its whole resync. It reports false
// if the replica stays closed, because the index rejected a frame or another carrier has taken it over.
func (o *Owner) EndLocal(l wire.SlotIncarnation, epoch uint64, p indexer.PartitionID, sequence uint64) bool {
	sl, r := o.local(l, epoch, p)
	if r == nil {
		return false
	}
	s := r.state.Load()
	if phase(s) != resyncing || carrierOf(s) != localCarrier {
		return false
	}
	sl.dropOlderCursor(epoch)
	r.epoch.Store(sl, epoch)
	r.sequence.Store(sequence)
	if !r.state.CompareAndSwap(sl, s, makeState(resynced, localCarrier, 0)|written) {
		return false
	}
	o.count.resyncs.Add(1)
	return o.open(sl, r, localCarrier)
}

// CloseLocal closes replicas that this node writes.
func (o *Owner) CloseLocal(l wire.SlotIncarnation, epoch uint64, partitions []indexer.PartitionID) {
	o.close(l, epoch, partitions, localCarrier)
}

// AddFootprint adds the memory that NoteLocal touches for a header.
func (o *Owner) AddFootprint(f *cpucache.Footprint, h indexer.Header) {
	if sl, r := o.table.find(h.Group, h.Partition, h.Slot); r != nil {
		cpucache.Add(f, &sl.incarnation)
		cpucache.Add(f, r)
	}
}

// NoteLocal must be called before this node writes a frame to its own index. It reports whether the write
// is allowed, and if so advances the replica's applied position. The caller must ensure that
// Config.FlushLocal waits for the frame from this moment on.
func (o *Owner) NoteLocal(h indexer.Header) bool {
	sl, r := o.table.find(h.Group, h.Partition, h.Slot)
	if r == nil || !sl.current(&h) {
		if sl, _ := o.admit(transfer.MessageSequel, h, localCarrier); sl == nil {
			return false
		}
	}
	s := r.load()
	if phase(s) != open || carrierOf(s) != localCarrier || r.epoch.Load() != h.AssignmentEpoch {
		o.count.ignored[ignoredClosed].Add(1)
		return false
	}
	if s&written == 0 {
		r.markWritten(sl, s)
	}
	r.sequence.Store(h.Sequence)
	return true
}

// CursorLocal stores the cursor of a slot that this node ingests.
func (o *Owner) CursorLocal(c wire.Cursor) { o.noteCursor(c) }
