package state

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// View is an immutable picture of the state at one log index: the map index of a
// layout.
type View struct {
	Index   uint64
	Cluster Founding
	Catalog *catalog.View
	Members []Member // ordered by name
	// Owners by partition, ordered by name.
	Owners [][]Owner
	// Assignments by source.
	Assignments map[uint64]Assignment
	// Versions by member: of its assignments.
	Versions map[string]uint64
	Jobs     []Job // ordered by id
	// ToPurge has, for every member, retired slots that it has yet to purge.
	ToPurge map[string][]catalog.Retired
	// Removed are the processes of members that were removed, the latest last.
	Removed []Removal
	// Protocol is the cluster's protocol version; 0 = Protocol7. See Supports.
	Protocol int

	stripes   stripeTable
	handovers []uint64
	// changed are the sources that differ from the view that this one follows.
	changed     []uint64
	id, follows *viewID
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

// Ready reports whether the log calls name a complete owner of its stripes of the partition
// under its present boot id (rule Q4).
func (v *View) Ready(partition uint32, name string) bool {
	m, ok := v.Member(name)
	if !ok || int(partition) >= len(v.Owners) {
		return false
	}
	o := ownerNamed(v.Owners[partition], name)
	return o.Stripes() != 0 && o.Boot == m.Boot
}

// Receivers returns who gets frames of a partition: its owners, and the targets of
// jobs that are filling new copies. Ordered by name, each once.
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

// View returns the present picture; the same pointer until the next Apply.
func (s *State) View() *View {
	if s.view != nil {
		return s.view
	}
	v := &View{
		Index: s.index, Cluster: s.cluster, Catalog: s.catalog.View(), Protocol: s.protocol,
		Owners: make([][]Owner, len(s.owners)), Assignments: s.assignments, Versions: maps.Clone(s.version),
		ToPurge: maps.Clone(s.toPurge), Removed: slices.Clone(s.removed), stripes: s.stripes,
		handovers: slices.Sorted(maps.Keys(s.handovers)),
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
