package state

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// View is an immutable snapshot of the state. It is safe for concurrent use, and callers must not modify
// its slices or maps.
type View struct {
	Index   uint64 // Raft index of the state; the map index of this shard map
	Cluster BootstrapConfig
	Catalog *catalog.View
	Members []Member // ordered by name
	// Owners is the shard map: the owners of each partition, ordered by name.
	Owners [][]Owner
	// Assignments holds the ingest node of each assigned source, by source ID. It is nil in a result of
	// State.SharedView. The methods Assignment, NumAssignments and AllAssignments work on any view.
	Assignments map[uint64]Assignment
	// Versions holds, for each member, the Raft index of the latest change to its assignments.
	Versions map[string]uint64
	Jobs     []Job // ordered by ID
	// ToPurge has, for every member, retired slots that it has yet to purge.
	ToPurge map[string][]catalog.Retired
	// Removed lists the processes of removed members, oldest first.
	Removed []Removal
	// Protocol is the cluster's protocol version; 0 = Protocol7. See Supports.
	Protocol int

	assignments assignmentTable
	unassigned  []uint64            // in order
	stripes     stripeTable         // the stripe of each source
	workloads   map[string]Workload // by node
	handovers   []uint64            // sources with a handover in progress, in order
	// changed are the sources that differ from the view that this one follows.
	changed     []uint64
	id, follows *viewID // identify this view and its predecessor; follows is nil if changed is unknown
}

// WasRemoved reports whether a process was a member and has been removed since.
func (v *View) WasRemoved(serverID string, boot uint64) bool {
	return slices.Contains(v.Removed, Removal{serverID, boot})
}

// Member returns a member by name.
func (v *View) Member(name string) (Member, bool) {
	i, ok := slices.BinarySearchFunc(v.Members, name, func(m Member, n string) int { return cmp.Compare(m.Name, n) })
	if !ok {
		return Member{}, false
	}
	return v.Members[i], true
}

// Ready reports whether the log lists the current process of member name as a complete owner of its stripes
// of the partition (rule Q4).
func (v *View) Ready(partition uint32, name string) bool {
	m, ok := v.Member(name)
	if !ok || int(partition) >= len(v.Owners) {
		return false
	}
	o := ownerNamed(v.Owners[partition], name)
	return o.Stripes() != 0 && o.Boot == m.Boot
}

// Receivers returns the nodes that receive a partition's frames: its owners and the targets of jobs.
// The names are sorted and unique.
func (v *View) Receivers(partition uint32) []string {
	var out []string
	for _, o := range v.Owners[partition] {
		out = append(out, o.Name)
	}
	for _, j := range v.Jobs {
		for _, m := range j.Moves {
			if m.Partition == partition && m.To != "" && !slices.Contains(out, m.To) {
				out = append(out, m.To)
			}
		}
	}
	slices.Sort(out)
	return out
}

// View returns the current view. It returns the same pointer until the next Apply. After a change of
// assignments, it takes time linear in the fleet.
func (s *State) View() *View {
	shared := s.SharedView()
	last := s.listed
	if last != nil && last.id == shared.id {
		return last
	}
	v := *shared
	if last != nil && last.assignments == v.assignments {
		v.Assignments = last.Assignments
	} else {
		v.Assignments = make(map[uint64]Assignment, v.assignments.size)
		maps.Insert(v.Assignments, v.assignments.all)
	}
	s.listed = &v
	return s.listed
}

// SharedView is View without the map View.Assignments. It costs only what has changed since the previous view.
func (s *State) SharedView() *View {
	if s.view != nil {
		return s.view
	}
	v := &View{
		Index: s.index, Cluster: s.cluster, Catalog: s.catalog.View(), Protocol: s.protocol,
		Owners: make([][]Owner, len(s.owners)), Versions: maps.Clone(s.version),
		ToPurge: maps.Clone(s.toPurge), Removed: slices.Clone(s.removed), stripes: s.stripes,
		handovers: slices.Sorted(maps.Keys(s.handovers)), workloads: s.workloads,
		assignments: s.assignments, unassigned: slices.Sorted(maps.Keys(s.unassigned)),
	}
	for _, name := range slices.Sorted(maps.Keys(s.members)) {
		v.Members = append(v.Members, *s.members[name])
	}
	for p, o := range s.owners {
		if last := s.published; last != nil && p < len(last.Owners) && slices.Equal(last.Owners[p], o) {
			v.Owners[p] = last.Owners[p]
		} else {
			v.Owners[p] = slices.Clone(o)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.jobs)) {
		j := *s.jobs[id]
		j.Moves, j.Boots, j.Waiting = slices.Clone(j.Moves), maps.Clone(j.Boots), maps.Clone(j.Waiting)
		v.Jobs = append(v.Jobs, j)
	}
	s.link(v)
	s.view = v
	return v
}
