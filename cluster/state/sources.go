package state

import (
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Views share the assignments map with the state, which clones it before its next write. An entry that
// assigns sources therefore costs time linear in the fleet. The leader spaces such entries in proportion
// to the fleet, so that the cost per source is constant.

// setAssignment and dropAssignment are the only writers of s.assignments.
func (s *State) setAssignment(source uint64, a Assignment) {
	s.reassigning(source)
	if old, assigned := s.assignments[source]; assigned {
		s.countSource(old.Node, source, -1)
	} else if endpoint, _ := s.catalog.Feeds(source); catalog.Binds(endpoint) {
		s.pushed[source] = true
	}
	s.assignments[source] = a
	s.countSource(a.Node, source, 1)
	if a.Handover.ID != 0 {
		s.handovers[source] = true
	}
}

func (s *State) dropAssignment(source uint64) {
	s.reassigning(source)
	s.countSource(s.assignments[source].Node, source, -1)
	delete(s.assignments, source)
	delete(s.pushed, source)
}

// reassigning prepares a write to a source's assignment. It clones the maps if the latest view shares them.
func (s *State) reassigning(source uint64) {
	delete(s.handovers, source)
	if s.published == nil {
		return
	}
	if len(s.reassigned) == 0 {
		s.assignments = maps.Clone(s.assignments)
		s.workloads = maps.Clone(s.workloads)
	}
	s.reassigned = append(s.reassigned, source)
}

// stripeTable has the stripes that were assigned to sources. It is a two-level trie over the low
// bits of the source ID, so that a write copies only a few entries. A copy of the array is an
// immutable snapshot.
type stripeTable [stripeFanout]*[stripeFanout][]sourceStripe

const stripeFanout = 64

type sourceStripe struct {
	source uint64
	stripe shard.Stripe
}

// of returns a source's stripe. It falls back to a hash for sources from before striping. The hash does not
// depend on history, so a node that replays their registrations agrees with one that restores an image.
func (t *stripeTable) of(source uint64) shard.Stripe {
	if node := t[source%stripeFanout]; node != nil {
		for _, e := range node[source/stripeFanout%stripeFanout] {
			if e.source == source {
				return e.stripe
			}
		}
	}
	return shard.HashStripe(source)
}

func (t *stripeTable) set(source uint64, s shard.Stripe) {
	leaf := t.remove(source)
	*leaf = append(*leaf, sourceStripe{source, s})
}

// remove deletes a source's entry and returns its leaf, which no snapshot shares.
func (t *stripeTable) remove(source uint64) *[]sourceStripe {
	node := new([stripeFanout][]sourceStripe)
	if old := t[source%stripeFanout]; old != nil {
		*node = *old
	}
	t[source%stripeFanout] = node
	leaf := &node[source/stripeFanout%stripeFanout]
	*leaf = slices.DeleteFunc(slices.Clone(*leaf), func(e sourceStripe) bool { return e.source == source })
	return leaf
}

func (t *stripeTable) all() map[uint64]shard.Stripe {
	out := map[uint64]shard.Stripe{}
	for _, node := range t {
		if node != nil {
			for _, e := range slices.Concat(node[:]...) {
				out[e.source] = e.stripe
			}
		}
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
// commits the jobs that need no further report.
func (s *State) dropStaleAssignments() {
	for _, id := range s.removedSources {
		if a, ok := s.assignments[id]; ok {
			s.dropAssignment(id)
			s.version[a.Node] = s.index
		}
		s.stripeSources[s.stripes.of(id)]--
		s.stripes.remove(id)
		delete(s.begun, id)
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
