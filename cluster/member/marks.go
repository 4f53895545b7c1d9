package member

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// roles is what the members do in one view, by name. It is immutable.
type roles struct {
	view                       *state.View
	ingests, owns, quarantined map[string]bool
}

// roles returns those of the current view.
func (m *Member) roles() *roles {
	v := m.control.View()
	if r := m.latestRoles.Load(); r != nil && r.view == v {
		return r
	}
	r := rolesIn(v)
	m.latestRoles.Store(r)
	return r
}

func rolesIn(v *state.View) *roles {
	r := &roles{view: v, ingests: map[string]bool{}, owns: map[string]bool{}, quarantined: map[string]bool{}}
	for _, a := range v.Assignments {
		r.ingests[a.Node] = true
		if a.Handover.ID != 0 {
			r.ingests[a.Handover.To] = true
		}
		if len(r.ingests) == len(v.Members) { // only members have assignments
			break
		}
	}
	for _, owners := range v.Owners {
		for _, o := range owners {
			r.owns[o.Name] = true
		}
	}
	for _, j := range v.Jobs { // this view may be older than a response's
		for name := range j.Boots {
			r.owns[name] = true
		}
	}
	for _, x := range v.Members {
		r.quarantined[x.Name] = x.Quarantine.Isolated()
	}
	return r
}

// affectsScores reports whether any response can depend on a backlog. A slow node learns late that its streams and
// replicas have moved.
func (r *roles) affectsScores(b cluster.Backlog) bool {
	if b.Replicas {
		return r.owns[b.Node]
	}
	return r.ingests[b.Node]
}

// Delays reports whether a backlog of streams can include the events of one of the workers.
func (m *Member) Delays(b cluster.Backlog, instances []string) bool {
	r := m.roles()
	return slices.ContainsFunc(instances, func(id string) bool { return r.delays(b, id) })
}

func (r *roles) delays(b cluster.Backlog, instance string) bool {
	if !b.Workers.MayHold(instance) {
		return false
	}
	w, _ := r.view.Catalog.Worker(instance)
	return slices.ContainsFunc(w.Ranks, func(rank catalog.Rank) bool {
		s, _ := r.view.Catalog.SlotSource(w.Group.ID, rank.Slot)
		a := r.view.Assignments[s.ID]
		return a.Node == b.Node || a.Handover.To == b.Node
	})
}
