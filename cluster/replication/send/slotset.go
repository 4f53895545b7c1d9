package send

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// slotSet holds the slots that accept frames, by group and slot ID. It is immutable once its table is stored.
// Successive sets share their unchanged chunks, so a view costs only the slots that it changes.
type slotSet struct {
	groups  []slotGroup // ordered by ID; none is empty
	live    int         // slots that are not retired
	version uint64      // edit may modify the groups and chunks of this version, because no other set has them
}

type slotGroup struct {
	id      indexer.GroupID
	chunks  []*slotChunk
	slots   int
	version uint64
}

const chunkSlots = 64

type slotChunk struct {
	entries [chunkSlots]slotEntry
	version uint64
}

// slotEntry is a slot with its state in one view. The zero value is no slot.
type slotEntry struct {
	slot       *slot
	retired    bool
	catchingUp bool // after a reassignment
}

func (e slotEntry) live() bool { return e.slot != nil && !e.retired }

func (x *slotSet) position(id indexer.GroupID) (int, bool) {
	return slices.BinarySearchFunc(x.groups, id, func(g slotGroup, id indexer.GroupID) int { return cmp.Compare(g.id, id) })
}

func (x *slotSet) entry(group indexer.GroupID, number indexer.Slot) slotEntry {
	i, found := x.position(group)
	if !found {
		return slotEntry{}
	}
	chunks := x.groups[i].chunks
	if k := int(number / chunkSlots); k < len(chunks) && chunks[k] != nil {
		return chunks[k].entries[number%chunkSlots]
	}
	return slotEntry{}
}

// get returns a slot, which may be retired, or nil.
func (x *slotSet) get(group indexer.GroupID, number indexer.Slot) *slot {
	return x.entry(group, number).slot
}

func (x *slotSet) catchingUp(s *slot) bool {
	e := x.entry(s.name.Group, s.name.Slot)
	return e.slot == s && e.catchingUp
}

// all yields the entries that have a slot, in order.
func (x *slotSet) all(yield func(slotEntry) bool) {
	for _, g := range x.groups {
		for _, chunk := range g.chunks {
			for i := 0; chunk != nil && i < chunkSlots; i++ {
				if e := chunk.entries[i]; e.slot != nil && !yield(e) {
					return
				}
			}
		}
	}
}

// own yields the slots that are not retired.
func (x *slotSet) own(yield func(*slot) bool) {
	for e := range x.all {
		if e.live() && !yield(e.slot) {
			return
		}
	}
}

// successor returns an equal set that edit may change.
func (x *slotSet) successor() slotSet {
	return slotSet{groups: slices.Clone(x.groups), live: x.live, version: x.version + 1}
}

// edit replaces one entry.
func (x *slotSet) edit(group indexer.GroupID, number indexer.Slot, e slotEntry) {
	i, found := x.position(group)
	if !found {
		x.groups = slices.Insert(x.groups, i, slotGroup{id: group})
	}
	g := &x.groups[i]
	at := &g.writable(int(number/chunkSlots), x.version).entries[number%chunkSlots]
	x.count(g, *at, -1)
	x.count(g, e, 1)
	*at = e
	if g.slots == 0 {
		x.groups = slices.Delete(x.groups, i, i+1)
	}
}

func (x *slotSet) count(g *slotGroup, e slotEntry, n int) {
	if e.slot != nil {
		g.slots += n
	}
	if e.live() {
		x.live += n
	}
}

// writable returns chunk k, after copying whatever an earlier version shares.
func (g *slotGroup) writable(k int, version uint64) *slotChunk {
	if g.version != version {
		g.chunks = slices.Clone(g.chunks)
		g.version = version
	}
	for len(g.chunks) <= k {
		g.chunks = append(g.chunks, nil)
	}
	switch old := g.chunks[k]; {
	case old == nil:
		g.chunks[k] = &slotChunk{version: version}
	case old.version != version:
		g.chunks[k] = &slotChunk{entries: old.entries, version: version}
	}
	return g.chunks[k]
}
