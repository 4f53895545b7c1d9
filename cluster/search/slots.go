package search

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// slotTable has what reads need of a group's slots, mostly as sets. It is immutable, and successive tables share what
// has not changed.
type slotTable struct {
	incarnations []*receive.Incarnations // by slot/64 and slot%64; 0 = not live
	stripes      []shard.StripeSet       // by slot: its one stripe, or none if it is not live
	byStripes    *stripeSlots            // derived from stripes
	// catchingUp has the slots that are catching up after reassignment. Every requester leaves those out and marks
	// them (addCatchingUp), so an owner need not check or send them.
	catchingUp indexer.SlotSet
	occupied   shard.StripeSet // the stripes that have a live slot
	pools      shard.StripeSet // the stripes that have a pool's slot
	// workers returns the list of each stripe's workers, as Completeness.Missing has it.
	workers func() *[shard.Stripes]string
}

// noSlots is the table of an unknown group.
var noSlots = slotTable{byStripes: new(stripeSlots)}

// stripeSlots caches the results of slotTable.slotsIn. Its map is immutable, and racing additions may be lost.
type stripeSlots = atomic.Pointer[map[shard.StripeSet]indexer.SlotSet]

// maxStripeSets bounds a stripeSlots. Reads need about one set for each owner of a striped partition.
const maxStripeSets = 256

// slotsIn returns the live slots of some stripes. The caller must not modify them.
func (t *slotTable) slotsIn(stripes shard.StripeSet) indexer.SlotSet {
	known := t.byStripes.Load()
	if known != nil {
		if slots, ok := (*known)[stripes]; ok {
			return slots
		}
	}
	slots := make(indexer.SlotSet, len(t.incarnations))
	for slot, stripe := range t.stripes {
		if stripe&stripes != 0 {
			slots[slot/64] |= 1 << (slot % 64)
		}
	}
	next := map[shard.StripeSet]indexer.SlotSet{stripes: slots}
	if known != nil && len(*known) < maxStripeSets {
		maps.Copy(next, *known)
	}
	t.byStripes.Store(&next)
	return slots
}

// stripeOf returns a set that contains only the slot's stripe, or the empty set if the slot is not live.
func (t *slotTable) stripeOf(slot indexer.Slot) shard.StripeSet {
	if int(slot) >= len(t.stripes) {
		return 0
	}
	return t.stripes[slot]
}

// slotTables holds the latest table of each group that was read. It is safe for concurrent use.
type slotTables struct {
	deriving sync.Mutex // so that concurrent reads derive a table once
	latest   sync.Map   // group ID to *groupSlots
}

// groupSlots is the table for a group at one catalog index.
type groupSlots struct {
	*slotTable
	group *catalog.Group
	index uint64
}

// of returns the table of a group in a view.
func (c *slotTables) of(v *state.View, id indexer.GroupID) *slotTable {
	g, ok := v.Catalog.GroupByID(uint32(id))
	if !ok {
		return &noSlots
	}
	if last, ok := c.latest.Load(g.ID); ok && last.(*groupSlots).group == g {
		return last.(*groupSlots).slotTable
	}
	c.deriving.Lock()
	defer c.deriving.Unlock()
	last := &groupSlots{slotTable: &noSlots, group: new(catalog.Group)}
	if known, ok := c.latest.Load(g.ID); ok {
		last = known.(*groupSlots)
	}
	t := last.derive(v, g)
	if v.Catalog.Index >= last.index {
		c.latest.Store(g.ID, &groupSlots{t, g, v.Catalog.Index})
	}
	return t
}

func (c *slotTables) dropRemovedGroups(v *state.View) {
	for id, last := range c.latest.Range {
		if _, ok := v.Catalog.GroupByID(id.(uint32)); !ok && last.(*groupSlots).index <= v.Catalog.Index {
			c.latest.Delete(id)
		}
	}
}

// derive returns the table for the group in another view. It looks up only the slots that have changed.
func (last *groupSlots) derive(v *state.View, g *catalog.Group) *slotTable {
	t := *last.slotTable
	slots := max(g.NumSlots(), len(t.stripes))
	t.catchingUp = slices.Clone(t.catchingUp)
	newIncarnations := false
	for slot := range g.ChangedSlots(last.group) {
		now, _ := g.Holder(slot)
		before, _ := last.group.Holder(slot)
		stripe := v.SlotStripe(g.ID, slot)
		if now.Whole == catalog.NotYet {
			t.catchingUp.Add(indexer.Slot(slot))
		} else {
			t.catchingUp.Delete(indexer.Slot(slot))
		}
		if now.Incarnation == before.Incarnation && stripe == t.stripeOf(indexer.Slot(slot)) {
			continue
		}
		if !newIncarnations {
			t.incarnations = resized(t.incarnations, (slots+63)/64)
			t.stripes = resized(t.stripes, slots)
			newIncarnations = true
		}
		t.setIncarnation(slot, now.Incarnation, last.incarnations)
		t.stripes[slot] = stripe
	}
	if newIncarnations {
		t.byStripes = new(stripeSlots)
		t.occupied = 0
		t.pools = 0
		for slot, stripe := range t.stripes {
			t.occupied |= stripe
			if rank := g.Rank(uint32(slot)); rank != nil && rank.IsPool() {
				t.pools |= stripe
			}
		}
		t.workers = sync.OnceValue(func() *[shard.Stripes]string { return listWorkers(g, t.stripes) })
	}
	return &t
}

// setIncarnation copies the 64 incarnations of a slot first if they are still shared with the previous table. The
// owner recognizes by their address that they have not changed.
func (t *slotTable) setIncarnation(slot uint32, incarnation uint64, previous []*receive.Incarnations) {
	k := int(slot / 64)
	switch {
	case t.incarnations[k] == nil:
		t.incarnations[k] = new(receive.Incarnations)
	case k < len(previous) && t.incarnations[k] == previous[k]:
		t.incarnations[k] = new(*previous[k])
	}
	t.incarnations[k][slot%64] = incarnation
}

// resized returns a copy of s with n elements.
func resized[T any](s []T, n int) []T {
	out := make([]T, n)
	copy(out, s)
	return out
}
