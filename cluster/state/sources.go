package state

import (
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/shard"
)

// Views share the maps by source with the state, which copies a map before its next write.

// setAssignment and dropAssignment are the only writers of s.assignments.
func (s *State) setAssignment(source uint64, a Assignment) {
	s.reassigning(source)
	s.assignments[source] = a
	if a.Handover.ID != 0 {
		s.handovers[source] = true
	}
}

func (s *State) dropAssignment(source uint64) {
	s.reassigning(source)
	delete(s.assignments, source)
}

func (s *State) reassigning(source uint64) {
	delete(s.handovers, source)
	if s.published == nil {
		return
	}
	if len(s.reassigned) == 0 {
		s.assignments = maps.Clone(s.assignments)
	}
	s.reassigned = append(s.reassigned, source)
}

// stripeTable has the stripes that were assigned to sources. It is split by source ID, so that a
// write copies only a small part. A copy of the array is an immutable snapshot.
type stripeTable [256]map[uint64]shard.Stripe

// of falls back to a hash for sources from before striping. The hash does not depend on
// history, so a node that replays their registrations agrees with one that restores an image.
func (t *stripeTable) of(source uint64) shard.Stripe {
	if s, ok := t[uint8(source)][source]; ok {
		return s
	}
	return shard.HashStripe(source)
}

func (t *stripeTable) set(source uint64, s shard.Stripe) {
	part := map[uint64]shard.Stripe{source: s}
	maps.Copy(part, t[uint8(source)])
	t[uint8(source)] = part
}

func (t *stripeTable) remove(source uint64) {
	t[uint8(source)] = maps.Clone(t[uint8(source)])
	delete(t[uint8(source)], source)
}

func (t *stripeTable) all() map[uint64]shard.Stripe {
	out := map[uint64]shard.Stripe{}
	for _, part := range t {
		maps.Copy(out, part)
	}
	return out
}

// addSource counts a new source. If even is set, it goes into the stripe with the fewest sources.
func (s *State) addSource(source uint64, even bool) {
	if even {
		s.stripes.set(source, shard.Stripe(slices.Index(s.stripeSources[:], slices.Min(s.stripeSources[:]))))
	}
	s.stripeSources[s.stripes.of(source)]++
}

// dropStaleAssignments forgets the sources that this entry removed from the catalog, and
// settles the jobs that waited for their readers.
func (s *State) dropStaleAssignments() {
	for _, id := range s.ended {
		if a, ok := s.assignments[id]; ok {
			s.dropAssignment(id)
			s.version[a.Node] = s.index
		}
		s.stripeSources[s.stripes.of(id)]--
		s.stripes.remove(id)
		delete(s.begun, id)
	}
	s.ended = nil
	s.settleJobs()
}

// Handovers returns the sources that have a handover, in order. The result must not be modified.
func (v *View) Handovers() []uint64 { return v.handovers }

// viewID identifies a view without keeping it alive.
type viewID struct{ _ byte }

// ChangedSources returns the IDs, in order, of the sources that may differ between an earlier view
// and v: added, removed, changed in the catalog or reassigned. The result must not be modified.
// It is short if v directly follows since. Otherwise it has all sources of both; since may be nil.
func (v *View) ChangedSources(since *View) []uint64 {
	if since == v {
		return nil
	}
	if since != nil && v.follows != nil && v.follows == since.id {
		return v.changed
	}
	var ids []uint64
	for _, view := range []*View{since, v} {
		if view != nil {
			for _, s := range view.Catalog.Sources() {
				ids = append(ids, s.ID)
			}
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// link records how v differs from the view before it.
func (s *State) link(v *View) {
	v.id = new(viewID)
	if last := s.published; last != nil {
		if ids, ok := v.Catalog.ChangedSources(last.Catalog); ok {
			ids = slices.Concat(ids, s.reassigned)
			slices.Sort(ids)
			v.follows, v.changed = last.id, slices.Compact(ids)
		}
	}
	s.published, s.reassigned = v, nil
}
