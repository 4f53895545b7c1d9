package search

import (
	"sync"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// slotTable has what reads need of a group's slots. Every read passes over it, and the catalog would cost a cache
// miss for each slot. It is immutable, and successive tables share what has not changed.
type slotTable struct {
	incarnations []uint64          // by slot; 0 = not live
	stripes      []shard.StripeSet // by slot: its one stripe, or none if it is not live
	// creditable is stripes without the slots that are catching up after reassignment. Every requester leaves those
	// out and marks them (addCatchingUp), so an owner need not check or send them.
	creditable []shard.StripeSet
	catchingUp int             // the number of those slots
	occupied   shard.StripeSet // the stripes that have a live slot
	// workers returns the list of each stripe's workers, as Completeness.Missing has it.
	workers func() *[shard.Stripes]string
}

// noSlots is the table of an unknown group.
var noSlots slotTable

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
	t.creditable = resized(t.creditable, slots)
	newIncarnations := false
	for slot := range g.ChangedSlots(last.group) {
		now, _ := g.Holder(slot)
		before, _ := last.group.Holder(slot)
		stripe := v.SlotStripe(g.ID, slot)
		t.creditable[slot] = stripe
		if now.Whole == catalog.NotYet {
			t.creditable[slot] = 0
			t.catchingUp++
		}
		if before.Whole == catalog.NotYet {
			t.catchingUp--
		}
		if now.Life == before.Life && stripe == t.stripeOf(indexer.Slot(slot)) {
			continue
		}
		if !newIncarnations {
			t.incarnations = resized(t.incarnations, slots)
			t.stripes = resized(t.stripes, slots)
			newIncarnations = true
		}
		t.incarnations[slot] = now.Life
		t.stripes[slot] = stripe
	}
	if newIncarnations {
		t.occupied = 0
		for _, stripe := range t.stripes {
			t.occupied |= stripe
		}
		t.workers = sync.OnceValue(func() *[shard.Stripes]string { return listWorkers(g, t.stripes) })
	}
	return &t
}

// resized returns a copy of s with n elements.
func resized[T any](s []T, n int) []T {
	out := make([]T, n)
	copy(out, s)
	return out
}
