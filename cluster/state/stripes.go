package state

import (
	"slices"

	"github.com/kvcluster/kvcluster/shard"
)

// Stripes returns the stripes of the partition that the owner holds.
func (o Owner) Stripes() shard.StripeSet { return ^o.Except }

// Stripes returns the stripes of the partition that the move applies to.
func (m Move) Stripes() shard.StripeSet { return ^m.Except }

// ownerNamed returns a node's entry in an owner list. A node that is not listed owns no stripe.
func ownerNamed(owners []Owner, name string) Owner {
	if i := slices.IndexFunc(owners, func(o Owner) bool { return o.Name == name }); i >= 0 {
		return owners[i]
	}
	return Owner{Name: name, Except: shard.AllStripes}
}

// withOwner returns a copy of an owner list in which o replaces the entry of its node.
func withOwner(owners []Owner, o Owner) []Owner {
	owners = slices.DeleteFunc(slices.Clone(owners), func(x Owner) bool { return x.Name == o.Name })
	if o.Stripes() != 0 {
		owners = append(owners, o)
	}
	return sortedOwners(owners)
}

// SourceStripe returns the stripe of a source and of all its slots. It never changes.
func (v *View) SourceStripe(source uint64) shard.Stripe { return v.stripes.of(source) }

// SlotStripe returns the set of one slot's stripe; it is empty unless the slot is live.
func (v *View) SlotStripe(group, slot uint32) shard.StripeSet {
	if s, ok := v.Catalog.SlotSource(group, slot); ok {
		return v.SourceStripe(s.ID).Set()
	}
	return 0
}

// SlotStripes has, by group and slot, the set of that slot's stripe; it is empty unless the
// slot is live.
type SlotStripes map[uint32][]shard.StripeSet

// Of returns the set of a slot's stripe, or the empty set.
func (s SlotStripes) Of(group, slot uint32) shard.StripeSet {
	if slots := s[group]; int(slot) < len(slots) {
		return slots[slot]
	}
	return 0
}

// SlotStripes builds the table of all live slots. Its cost is linear in their number.
func (v *View) SlotStripes() SlotStripes {
	out := SlotStripes{}
	for _, src := range v.Catalog.Sources() {
		if out[src.Group.ID] == nil {
			out[src.Group.ID] = make([]shard.StripeSet, src.Group.NumSlots())
		}
		for _, r := range src.Ranks {
			out[src.Group.ID][r.Slot] = v.SourceStripe(src.ID).Set()
		}
	}
	return out
}

// Striped reports whether the stripes of a partition have different owners.
func (v *View) Striped(partition uint32) bool {
	return int(partition) < len(v.Owners) && slices.ContainsFunc(v.Owners[partition], func(o Owner) bool { return o.Except != 0 })
}

// StripedPartitions counts the striped partitions.
func (v *View) StripedPartitions() (n int) {
	for p := range v.Owners {
		if v.Striped(uint32(p)) {
			n++
		}
	}
	return n
}

// Owned returns the stripes of a partition that a node owns, under any boot ID.
func (v *View) Owned(partition uint32, name string) shard.StripeSet {
	if int(partition) >= len(v.Owners) {
		return 0
	}
	return ownerNamed(v.Owners[partition], name).Stripes()
}

// Received returns the stripes of a partition whose frames go to a node: those that it owns
// and those that a job is resyncing to it.
func (v *View) Received(partition uint32, name string) shard.StripeSet {
	stripes := v.Owned(partition, name)
	for _, j := range v.Jobs {
		for _, m := range j.Moves {
			if m.Partition == partition && m.To == name {
				stripes |= m.Stripes()
			}
		}
	}
	return stripes
}

// ReadyReplicas returns the lowest number of ready owners over the stripes of a partition,
// counting only the nodes that usable accepts.
func (v *View) ReadyReplicas(partition uint32, usable func(name string) bool) int {
	var replicas [shard.Stripes]int
	for _, o := range v.Owners[partition] {
		if usable(o.Name) && v.Ready(partition, o.Name) {
			for s := range o.Stripes().All() {
				replicas[s]++
			}
		}
	}
	return slices.Min(replicas[:])
}
