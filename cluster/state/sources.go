package state

import (
	"slices"

	"github.com/kvcluster/kvcluster/shard"
)

// stripeTable has the stripes that were assigned to sources.
type stripeTable struct{ sourceTable[shard.Stripe] }

// of returns a source's stripe. It falls back to a hash for sources from before striping. The hash does not
// depend on history, so a node that replays their registrations agrees with one that restores an image.
func (t *stripeTable) of(source uint64) shard.Stripe {
	if stripe, ok := t.get(source); ok {
		return stripe
	}
	return shard.HashStripe(source)
}

// addSource counts a new source. If even is set, it goes into the stripe with the fewest sources.
func (s *State) addSource(source uint64, even bool) {
	if even {
		s.stripes.set(source, shard.Stripe(slices.Index(s.stripeSources[:], slices.Min(s.stripeSources[:]))))
	}
	s.stripeSources[s.stripes.of(source)]++
	s.unassigned[source] = true
}

// dropStaleAssignments forgets the sources that this entry removed from the catalog, and
// commits the jobs that need no further report.
func (s *State) dropStaleAssignments() {
	for _, id := range s.removedSources {
		if a, ok := s.assignments.get(id); ok {
			s.dropAssignment(id)
			s.version[a.Node] = s.index
		}
		s.stripeSources[s.stripes.of(id)]--
		s.stripes.remove(id)
		delete(s.begun, id)
		delete(s.unassigned, id)
	}
	s.removedSources = nil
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
