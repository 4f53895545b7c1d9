package tree

import "github.com/kvcluster/kvcluster/indexer"

// minCrowd is the least number of slots for which a walk looks for equal ones. Fewer cost less one by one.
const minCrowd = 32

// crowd is a set of slots that have the same device score, and the same tier record in every chain of a path, as most
// holders of a system prompt do. The passes over the lower tiers visit only one of them, the delegate, and its result
// stands for all. The choice of a crowd affects only the cost of a walk.
type crowd struct {
	found    bool
	slots    indexer.SlotSet
	delegate uint32
	chains   []chainRows // by hop
}

// chainRows is a copy of one chain's tier rows.
type chainRows struct {
	usual   uint32          // a tier record, or 0
	holders indexer.SlotSet // the slots that have it
	rows    []uint64        // the other rows; once the crowd is known, all that the passes visit
}

// findCrowd removes a crowd from the device scores of a walk, except for its delegate. It returns false if the pin is
// revoked.
func (r *Reader) findCrowd(l *Lane, scores *indexer.Table) (ok bool) {
	c := &r.crowd
	if scores.Len() < minCrowd {
		return true
	}
	depth := scores.Common(&c.slots)[indexer.Device]
	for i, p := range r.hops {
		size := c.slots.Len()
		if size < minCrowd {
			return true
		}
		if i == len(c.chains) {
			c.chains = append(c.chains, chainRows{})
		}
		rows, ok := r.tierRows(l, l.arena.header(p.chain))
		if !ok || !r.narrowCrowd(&c.chains[i], rows, size) {
			return false
		}
	}
	for slot := range c.slots.All {
		c.found = true
		c.delegate = uint32(slot)
		break
	}
	if !c.found {
		return true
	}
	scores.Remove(c.slots)
	scores.Add(indexer.Slot(c.delegate), depth, depth, depth, depth)
	for i := range r.hops {
		c.listRows(&c.chains[i])
	}
	return true
}

// narrowCrowd copies a chain's rows, and keeps the slots of the crowd that have its usual record. If most of them have
// no row, it keeps those. size is the size of the crowd. It returns false if the pin is revoked.
func (r *Reader) narrowCrowd(chain *chainRows, rows []uint64, size int) (ok bool) {
	chain.usual = 0
	if 2*len(rows) > size {
		chain.usual = usualValue(rows)
	}
	chain.rows = r.splitRows(rows, chain.usual, &chain.holders, chain.rows[:0])
	slots := r.crowd.slots
	if chain.usual != 0 {
		slots.Keep(chain.holders)
	}
	for _, e := range chain.rows {
		slots.Delete(indexer.Slot(hi(e)))
	}
	return r.ok()
}

// listRows adds a row for the delegate, and for the holders of the usual record that are not in the crowd.
func (c *crowd) listRows(chain *chainRows) {
	if chain.usual == 0 {
		return
	}
	chain.holders.Remove(c.slots)
	chain.holders.Add(indexer.Slot(c.delegate))
	for slot := range chain.holders.All {
		chain.rows = append(chain.rows, pack(chain.usual, uint32(slot)))
	}
}

// pathRows returns the tier rows that the passes visit in the chain of a hop. They are empty if the pin is revoked.
func (r *Reader) pathRows(l *Lane, hop int) []uint64 {
	if r.crowd.found {
		return r.crowd.chains[hop].rows
	}
	rows, _ := r.tierRows(l, l.arena.header(r.hops[hop].chain))
	return rows
}

func (c *crowd) isDelegate(slot uint32) bool { return c.found && slot == c.delegate }

// report gives figures to a slot, or to the crowd that it stands for.
func (c *crowd) report(t *indexer.Table, slot, device, host, disk, external uint32) {
	if c.isDelegate(slot) {
		t.AddSet(c.slots, device, host, disk, external)
	} else if t.MayJoin(slot/64, device) {
		t.Add(indexer.Slot(slot), device, host, disk, external)
	} else {
		t.AddWord(slot/64, 1<<(slot%64), device, host, disk, external)
	}
}

// usualValue returns the value that most of a sample of cuts or rows have, or 0.
func usualValue(rows []uint64) (usual uint32) {
	var sample [15]uint32
	if len(rows) < len(sample) {
		return 0
	}
	votes := 0
	for i := range sample {
		sample[i] = lo(load(&rows[(2*i+1)*len(rows)/(2*len(sample))]))
		switch {
		case sample[i] == 0: // a free entry
		case votes == 0:
			usual = sample[i]
			votes = 1
		case sample[i] == usual:
			votes++
		default:
			votes--
		}
	}
	lead := 0
	for _, value := range sample {
		if value == usual {
			lead++
		} else if value != 0 {
			lead--
		}
	}
	if lead <= 0 {
		return 0
	}
	return usual
}

// splitRows replaces holders by the slots whose cut or row has the usual value, and appends the other live entries to
// others. A usual value of 0 selects none. It stops early if the pin is revoked.
func (r *Reader) splitRows(rows []uint64, usual uint32, holders *indexer.SlotSet, others []uint64) []uint64 {
	holders.Reset()
	for len(rows) > 0 {
		e := load(&rows[0])
		rows = rows[1:]
		switch {
		case lo(e) == 0:
		case lo(e) != usual:
			others = append(others, e)
		case !r.ok():
			return others
		default:
			holders.Add(indexer.Slot(hi(e)))
			rows = markEqual(*holders, rows, usual)
		}
	}
	return others
}

// markEqual is the call-free fast path of splitRows. It skips free entries, and returns the rows from the first that has
// another value or whose slot does not fit in set.
//
//go:noinline
func markEqual(set, rows []uint64, value uint32) []uint64 {
	for i := range rows {
		e := load(&rows[i])
		live := liveMask(e)
		slot := hi(e) & live
		if lo(e) != value&live || uint(slot/64) >= uint(len(set)) {
			return rows[i:]
		}
		set[slot/64] |= uint64(live&1) << (slot % 64)
	}
	return nil
}
