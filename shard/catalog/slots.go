package catalog

import "iter"

// Rank returns the rank that occupies a slot, or nil if the slot is not live. The caller must not change it.
func (g *Group) Rank(slot uint32) *Rank {
	if int(slot) >= g.slots {
		return nil
	}
	return g.holders[slot/holderChunk].ranks[slot%holderChunk]
}

// Joining is View.Joining for a slot of this group.
func (g *Group) Joining(slot uint32) bool {
	r := g.Rank(slot)
	if r == nil || r.Condition != Replaying || r.ConditionSince != r.Incarnation {
		return false
	}
	h, _ := g.Holder(slot)
	return h.Whole == 0
}

// ChangedSlots yields the slots whose rank may differ in the same group of another view, earlier or later. It skips
// what the views share, so that a table by slot can follow the catalog at the cost of its changes.
func (g *Group) ChangedSlots(other *Group) iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		common := min(len(g.holders), len(other.holders))
		for i := range max(len(g.holders), len(other.holders)) {
			if i < common && g.holders[i] == other.holders[i] {
				continue
			}
			for slot := uint32(i * holderChunk); slot < uint32((i+1)*holderChunk); slot++ {
				if g.Rank(slot) != other.Rank(slot) && !yield(slot) {
					return
				}
			}
		}
	}
}
