package state

import (
	"iter"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// assignmentTable has the ingest node of each assigned source.
type assignmentTable = sourceTable[Assignment]

// setAssignment and dropAssignment are the only writers of s.assignments.
func (s *State) setAssignment(source uint64, a Assignment) {
	s.reassigning(source)
	if old, assigned := s.assignments.get(source); assigned {
		s.countSource(old.Node, source, -1)
	} else if endpoint, _ := s.catalog.Feeds(source); catalog.Binds(endpoint) {
		s.pushed[source] = true
	}
	s.assignments.set(source, a)
	s.countSource(a.Node, source, 1)
	delete(s.unassigned, source)
	if a.Handover.ID != 0 {
		s.handovers[source] = true
	}
}

func (s *State) dropAssignment(source uint64) {
	s.reassigning(source)
	old, _ := s.assignments.get(source)
	s.countSource(old.Node, source, -1)
	s.assignments.remove(source)
	delete(s.pushed, source)
	s.unassigned[source] = true
}

// reassigning prepares a write to a source's assignment. It clones the workloads if the latest view shares them.
func (s *State) reassigning(source uint64) {
	delete(s.handovers, source)
	if s.published == nil {
		return
	}
	if len(s.reassigned) == 0 {
		s.workloads = maps.Clone(s.workloads)
	}
	s.reassigned = append(s.reassigned, source)
}

// Assignment returns the assignment of a source. Its Node is "" if the source has none.
func (v *View) Assignment(source uint64) Assignment {
	if v.Assignments != nil {
		return v.Assignments[source]
	}
	a, _ := v.assignments.get(source)
	return a
}

// NumAssignments returns the number of assigned sources.
func (v *View) NumAssignments() int {
	if v.Assignments != nil {
		return len(v.Assignments)
	}
	return v.assignments.size
}

// AllAssignments yields the assigned sources with their assignments, in no specified order.
func (v *View) AllAssignments() iter.Seq2[uint64, Assignment] {
	if v.Assignments != nil {
		return maps.All(v.Assignments)
	}
	return v.assignments.all
}

// Unassigned returns the sources that have no ingest node, in order. The result must not be modified.
func (v *View) Unassigned() []uint64 {
	if v.id != nil {
		return v.unassigned
	}
	var ids []uint64
	for _, s := range v.Catalog.Sources() {
		ids = append(ids, s.ID)
	}
	return slices.DeleteFunc(ids, func(id uint64) bool { return v.Assignment(id).Node != "" })
}
