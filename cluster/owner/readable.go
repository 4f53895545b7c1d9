package owner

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
	// Load the carriers before the records. If an ID is reused meanwhile, this list still has the superseded
	// carrier under it.
	check := readCheck{o: o, carriers: *o.carriers.Load(), since: since, index: index}
	check.known[localCarrier] = 2
	var slots []*slotChunk
	var chunks []*[chunkSlots]record
	if gr := at(&o.table.groups, int(g)); gr != nil && !o.suspended.Load() && o.resumedAt.Load() <= since {
		if c := at(&gr.columns, int(p)); c != nil {
			chunks, slots = elements(&c.chunks), elements(&gr.slots)
		}
	}
	for s, incarnation := range incarnations {
		k, i := int(s/chunkSlots), s%chunkSlots
		if k >= len(slots) || k >= len(chunks) || slots[k] == nil || chunks[k] == nil || slots[k].heads[i].incarnation.Load() != incarnation {
			dst = append(dst, s)
			continue
		}
		r := &chunks[k][i]
		st, epoch := r.state.Load(), r.epoch.Load()
		if epoch == slots[k].heads[i].epoch.Load() && epoch <= index && versionOf(st) <= since && check.knownCurrent(st) {
			continue
		}
		if sl := slots[k].slots[i].Load(); sl == nil || !check.readable(sl, r) {
			dst = append(dst, s)
		}
	}
	return dst
}

// readCheck decides which replicas are readable for one query, and caches whether each session has been
// current since the mark. It belongs to one goroutine.
type readCheck struct {
	o        *Owner
	carriers []*carrier // snapshot of Owner.carriers
	since    uint64     // the query's mark
	index    uint64     // the query's map index
	known    [64]uint8  // by carrier ID: 0 = not checked, 1 = not current, 2 = current
}

func (n *readCheck) readable(sl *slot, r *record) bool {
	st := r.state.Load()
	// An ingest node that has fenced the replica's epoch need not wait for the replica until it is carried
	// over or resynced.
	epoch := r.epoch.Load()
	if epoch != sl.epoch.Load() && !sl.gate().Readable(epoch) && !n.o.cfg.broken.fencedOpen || epoch > n.index {
		return false
	}
	if phase(st) != open || versionOf(st) > n.since && !n.o.cfg.broken.noMark {
		return false
	}
	return n.current(carrierOf(st))
}

func (n *readCheck) current(id uint32) bool {
	switch {
	case id == localCarrier:
		return true
	case int(id) >= len(n.carriers) || n.carriers[id] == nil:
		return false
	case int(id) >= len(n.known):
		return n.o.current(n.carriers[id], n.since)
	}
	if n.known[id] == 0 {
		n.known[id] = 1
		if n.o.current(n.carriers[id], n.since) {
			n.known[id] = 2
		}
	}
	return n.known[id] == 2
}

// current reports whether a session's sender has acknowledged nothing without this node between the mark
// and now. Two events can intervene. If the link has become silent, Links.Current detects it; it is checked
// first, and after the tree was read. If a silence has ended since the mark, the query may have read a
// replica that was behind, and resumedAt detects that.
func (o *Owner) current(c *carrier, since uint64) bool {
	return o.cfg.Links.Current(c.session) && !c.superseded.Load() && !c.silent() && (c.resumedAt.Load() <= since || o.cfg.broken.noMark)
}
