package receive

import (
	"iter"

	"github.com/kvcluster/kvcluster/indexer"
)

// Mark returns the owner's logical time, which advances whenever a replica opens or reads resume. A query
// calls Mark before it reads a tree, and passes the result to Unreadable.
func (o *Owner) Mark() uint64 { return o.version.Load() }

// Suspend(true) makes all replicas unreadable while the index is stalled. Suspend(false) ends that.
func (o *Owner) Suspend(on bool) {
	if !on {
		o.resumedAt.Store(o.version.Add(1))
	}
	o.suspended.Store(on)
}

// Unreadable appends to dst the slots from incarnations whose replica of partition p a query must not use
// (rule Q5). Call it after reading the tree, with a Mark taken before as since. index is the map index under
// which the response is given. A replica is unreadable if:
//
//   - it was not open throughout the time since the mark, or the owner was suspended;
//   - its epoch is fenced;
//   - its epoch is above index, so the shard map does not show that reassignment yet; or
//   - its ingest node may have acknowledged batches without this node.
func (o *Owner) Unreadable(dst []indexer.Slot, since, index uint64, g indexer.GroupID, p indexer.PartitionID, incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot {
	check := o.newReadCheck(since, index)
	c, slots := o.readableColumn(since, g, p)
	var chunks []*[chunkSlots]record
	if c != nil {
		chunks = elements(&c.chunks)
	}
	for s, incarnation := range incarnations {
		k := int(s / chunkSlots)
		exists := k < min(len(slots), len(chunks)) && slots[k] != nil && chunks[k] != nil
		if !exists || !check.readableAt(slots[k], chunks[k], int(s%chunkSlots), incarnation) {
			dst = append(dst, s)
		}
	}
	return dst
}

// readableColumn returns a partition's records and their slots, or nil if no replica of it can be read.
func (o *Owner) readableColumn(since uint64, g indexer.GroupID, p indexer.PartitionID) (*column, []*slotChunk) {
	gr := at(&o.table.groups, int(g))
	if gr == nil || o.suspended.Load() || o.resumedAt.Load() > since {
		return nil, nil
	}
	return at(&gr.columns, int(p)), elements(&gr.slots)
}

// readCheck decides which replicas are readable for one query, and caches whether each session has been
// current since the mark. It belongs to one goroutine.
type readCheck struct {
	o        *Owner
	carriers []*carrier // snapshot of Owner.carriers
	since    uint64     // the query's mark
	index    uint64     // the query's map index
	checked  uint64     // a bit for each carrier ID below 64 that has been checked
	currents uint64     // those of them that are current
}

// newReadCheck must precede the loads of the records. If a carrier ID is reused meanwhile, the check still has the
// superseded carrier under it.
func (o *Owner) newReadCheck(since, index uint64) readCheck {
	const local = 1 << localCarrier
	return readCheck{o: o, carriers: *o.carriers.Load(), since: since, index: index, checked: local, currents: local}
}

// readableAt checks the replica of an incarnation at index i of its chunks.
func (n *readCheck) readableAt(slots *slotChunk, records *[chunkSlots]record, i int, incarnation uint64) bool {
	if slots.heads[i].incarnation.Load() != incarnation {
		return false
	}
	r := &records[i]
	st, epoch := r.state.Load(), r.epoch.Load()
	if epoch == slots.heads[i].epoch.Load() && epoch <= n.index && versionOf(st) <= n.since && n.knownCurrent(st) {
		return true
	}
	sl := slots.slots[i].Load()
	return sl != nil && n.readable(sl, r)
}

func (n *readCheck) readable(sl *slot, r *record) bool {
	st := r.state.Load()
	// An ingest node that has fenced the replica's epoch need not wait for the replica until it is carried
	// over or resynced.
	epoch := r.epoch.Load()
	if epoch != sl.epoch.Load() && !sl.gate().Readable(epoch) || epoch > n.index {
		return false
	}
	if phase(st) != open || versionOf(st) > n.since {
		return false
	}
	return n.current(carrierOf(st))
}

func (n *readCheck) current(id uint32) bool {
	bit := uint64(1) << id // 0 from 64 on, so that those IDs are not cached
	if n.checked&bit != 0 {
		return n.currents&bit != 0
	}
	n.checked |= bit
	if int(id) >= len(n.carriers) || n.carriers[id] == nil || !n.o.current(n.carriers[id], n.since) {
		return false
	}
	n.currents |= bit
	return true
}

// current reports whether a session's sender has acknowledged nothing without this node between the mark
// and now. Two events can intervene. If the link has become silent, Links.Current detects it; it is checked
// first, and after the tree was read. If a silence has ended since the mark, the query may have read a
// replica that was behind, and resumedAt detects that.
func (o *Owner) current(c *carrier, since uint64) bool {
	return o.cfg.Links.Current(c.session) && !c.superseded.Load() && !c.silent() && c.resumedAt.Load() <= since
}

// knownCurrent reports whether a replica is open and its carrier is cached as current. Unlike
// current, it is inlined.
func (n *readCheck) knownCurrent(s state) bool {
	return phase(s) == open && n.currents>>carrierOf(s)&1 != 0
}
