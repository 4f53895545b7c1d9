package state

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// When an incarnation ends, every member must purge its slot before the slot ID is reused (rule G2).
// State.toPurge has one list of pending purges per member, ordered by incarnation. Views share these lists,
// so elements are never modified in place. The list of a long-dead member grows, but only entries that change
// that list pay for its length.

func byIncarnation(a, b catalog.Retired) int {
	return cmp.Or(cmp.Compare(a.Incarnation, b.Incarnation), cmp.Compare(a.Group, b.Group), cmp.Compare(a.Slot, b.Slot))
}

// retire adds slots to the pending purges of every member.
func (s *State) retire(rs ...catalog.Retired) {
	for _, r := range rs {
		if r == (catalog.Retired{}) {
			continue
		}
		for name := range s.members {
			list := s.toPurge[name]
			if i, _ := slices.BinarySearchFunc(list, r, byIncarnation); i < len(list) {
				s.toPurge[name] = slices.Concat(list[:i], []catalog.Retired{r}, list[i:])
			} else {
				s.toPurge[name] = append(list, r) // writes beyond the length of any view's slice
			}
		}
		s.freeSlotIfPurged(r)
	}
}

func (s *State) purged(p Purged) {
	if m := s.members[p.Member]; m != nil && p.Boot != 0 && p.Boot != m.Boot {
		return // the report is from another process of the member
	}
	list := s.toPurge[p.Member]
	i, pending := slices.BinarySearchFunc(list, p.Slot, byIncarnation)
	if !pending {
		return
	}
	if s.toPurge[p.Member] = slices.Concat(list[:i], list[i+1:]); len(list) == 1 {
		delete(s.toPurge, p.Member)
	}
	s.freeSlotIfPurged(p.Slot)
}

// inheritPendingPurges makes a member responsible for every purge that is pending at any member.
func (s *State) inheritPendingPurges(name string) {
	var all []catalog.Retired
	for _, list := range s.toPurge {
		all = append(all, list...)
	}
	if len(all) > 0 {
		slices.SortFunc(all, byIncarnation)
		s.toPurge[name] = slices.Compact(all)
	}
}

// dropPendingPurges stops waiting for a removed member's purges.
func (s *State) dropPendingPurges(name string) {
	list := s.toPurge[name]
	delete(s.toPurge, name)
	for _, r := range list {
		s.freeSlotIfPurged(r)
	}
}

// freeSlotIfPurged frees a slot ID for reuse if no member still has to purge it.
func (s *State) freeSlotIfPurged(r catalog.Retired) {
	for _, list := range s.toPurge {
		if _, pending := slices.BinarySearchFunc(list, r, byIncarnation); pending {
			return
		}
	}
	s.catalog.Purged(s.index, r)
}
