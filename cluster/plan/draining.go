package plan

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// OutlastsDrain reports whether a number of members that keep running could have a quorum. Otherwise the cluster
// is being shut down, and nothing is moved to them.
func OutlastsDrain(v *state.View, running int) bool {
	active := 0
	for _, m := range v.Members {
		if m.Phase == state.Active {
			active++
		}
	}
	return running >= 2 || running == 1 && active <= 2
}

// drains reports whether a member is shutting down and still runs.
func (p *planner) drains(m state.Member) bool {
	return p.is(m.Name, roster.Draining) && p.alive(m.Name)
}

// copyFromDraining adds a replica to each unit that only draining members serve. They may return, so they keep
// theirs.
func (p *planner) copyFromDraining(l *moveList) {
	running := p.candidates()
	if !slices.ContainsFunc(p.View.Members, p.drains) || !OutlastsDrain(p.View, len(running)) {
		return
	}
	for _, u := range p.units {
		stays := slices.ContainsFunc(running, func(m shard.Member) bool { return slices.Contains(u.owners, m.Name) })
		if !p.served(u) || stays { // an owner that keeps running is in sync, or is being resynced
			continue
		}
		to := slices.MaxFunc(running, func(a, b shard.Member) int {
			return cmp.Compare(score(a, uint64(u.partition)), score(b, uint64(u.partition)))
		})
		if !p.memory.fits(to.Name, p.size(u), repairFill) {
			to.Name = p.memory.emptiest(running, p.size(u), repairFill, nil)
		}
		if p.mayReceive(u, to.Name) {
			p.addMove(l, u, "", to.Name)
		}
	}
}
