package state

import (
	"iter"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/shard"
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

// sourceTable maps source IDs to values. It is a two-level trie over the low bits of the ID, so a write copies only a
// few entries, and a copy of the table is an immutable snapshot. The zero value is empty.
type sourceTable[T any] struct {
	nodes [tableFanout]*[tableFanout][]sourceEntry[T]
	size  int
}

const tableFanout = 64

type sourceEntry[T any] struct {
	source uint64
	value  T
}

func (t *sourceTable[T]) get(source uint64) (value T, ok bool) {
	if node := t.nodes[source%tableFanout]; node != nil {
		leaf := node[source/tableFanout%tableFanout]
		for i := range leaf {
			if leaf[i].source == source {
				return leaf[i].value, true
			}
		}
	}
	return value, false
}

func (t *sourceTable[T]) set(source uint64, value T) {
	leaf := t.remove(source)
	*leaf = append(*leaf, sourceEntry[T]{source, value})
	t.size++
}

// remove deletes a source's entry and returns its leaf, which no snapshot shares.
func (t *sourceTable[T]) remove(source uint64) *[]sourceEntry[T] {
	node := new([tableFanout][]sourceEntry[T])
	if old := t.nodes[source%tableFanout]; old != nil {
		*node = *old
	}
	t.nodes[source%tableFanout] = node
	leaf := &node[source/tableFanout%tableFanout]
	before := len(*leaf)
	*leaf = slices.DeleteFunc(slices.Clone(*leaf), func(e sourceEntry[T]) bool { return e.source == source })
	t.size -= before - len(*leaf)
	return leaf
}

// all yields the entries as they were at the call, in no specified order.
func (t *sourceTable[T]) all(yield func(uint64, T) bool) {
	for _, node := range t.nodes { // a copy of the array
		for i := 0; node != nil && i < len(node); i++ {
			for _, e := range node[i] {
				if !yield(e.source, e.value) {
					return
				}
			}
		}
	}
}

// Workload counts the sources that are assigned to one node.
type Workload struct {
	Sources  int
	Pushed   int // those whose engines connect to the node (catalog.Binds), so that they cannot move
	ByStripe [shard.Stripes]int32
}

// Movable returns the number of sources that another node could ingest.
func (w Workload) Movable() int { return w.Sources - w.Pushed }

func (w *Workload) add(n int, stripe shard.Stripe, pushed bool) {
	w.Sources += n
	w.ByStripe[stripe] += int32(n)
	if pushed {
		w.Pushed += n
	}
}

// Workload returns that of a node. It takes constant time if the view comes from a State.
func (v *View) Workload(node string) Workload {
	if v.workloads != nil {
		return v.workloads[node]
	}
	var w Workload
	for id, a := range v.AllAssignments() {
		if a.Node == node {
			w.add(1, v.SourceStripe(id), v.isPushed(id))
		}
	}
	return w
}

func (v *View) isPushed(source uint64) bool {
	if v.Catalog == nil {
		return false
	}
	s, _ := v.Catalog.Source(source)
	return catalog.Binds(s.Endpoint)
}

// countSource adds a source to a node's workload, or removes it if n is -1.
func (s *State) countSource(node string, source uint64, n int) {
	w := s.workloads[node]
	w.add(n, s.stripes.of(source), s.pushed[source])
	s.workloads[node] = w
	if w.Sources == 0 {
		delete(s.workloads, node)
	}
}
