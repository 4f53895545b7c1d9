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

// resyncFromDraining adds a replica to each unit that only draining members serve. They may return, so they keep
// theirs.
func (p *planner) resyncFromDraining(l *moveList) {
	running := p.candidates()
	if !slices.ContainsFunc(p.View.Members, p.drains) || !OutlastsDrain(p.View, len(running)) {
		return
	}
	for _, u := range p.units {
		stays := slices.ContainsFunc(running, func(m shard.Member) bool { return slices.Contains(u.owners, m.Name) })
		if !p.served(u) || stays { // an owner that keeps running is in sync, or is being resynced
			continue
		}
		if to := p.heir(u, running); p.mayOwn(u, to) {
			p.addMove(l, u, "", to)
		}
	}
}

// heir returns the running member that gets a replica of a draining owner's unit, or "" if there is none.
func (p *planner) heir(u unit, running []shard.Member) string {
	if p.awaitsSize(u) {
		return p.heirOfUnknownSize(u, running)
	}
	to := slices.MaxFunc(running, func(a, b shard.Member) int {
		return cmp.Compare(score(a, uint64(u.partition)), score(b, uint64(u.partition)))
	})
	if p.memory.fits(to.Name, p.size(u), repairUtilization) {
		return to.Name
	}
	return p.memory.emptiest(running, p.size(u), repairUtilization, nil)
}

// heirOfUnknownSize returns the member with the most headroom, because the unit may be larger than reported. The replica
// cannot wait for the draining owner to get in sync, but it does wait for that owner's first report.
func (p *planner) heirOfUnknownSize(u unit, running []shard.Member) string {
	reported := func(name string) bool { return p.serves(u.partition, name) && p.memory.headroom.Knows(name) }
	to := slices.MaxFunc(running, func(a, b shard.Member) int {
		return cmp.Compare(p.memory.free(a.Name, repairUtilization), p.memory.free(b.Name, repairUtilization))
	})
	if !slices.ContainsFunc(u.owners, reported) || !p.memory.fits(to.Name, p.size(u), repairUtilization) {
		return ""
	}
	return to.Name
}

// If nodes stop one by one and the others lack the memory for their last replicas, those replicas remain only in the
// final snapshots. A stream that moved then would find no replica to continue from, and its worker would be cleared.
// So would the workers of a unit that got a new, empty replica. Both wait until an owner returns, or all are Gone.

// AwaitsSnapshots reports whether some data exists only in the snapshots of members that have shut down and may
// return. The streams of members that shut down then stay assigned to them.
func AwaitsSnapshots(in Input) bool { return newPlanner(in).awaitsSnapshots() }

func (p *planner) awaitsSnapshots() bool { return slices.ContainsFunc(p.units, p.onlyInSnapshots) }

// stopping reports whether a member is shutting down, or has done so within the grace period.
func (p *planner) stopping(name string) bool {
	return p.is(name, roster.Draining) && !p.is(name, roster.Gone)
}

// onlyInSnapshots reports whether a unit has no live owner, and one that was in sync when it shut down.
func (p *planner) onlyInSnapshots(u unit) bool {
	saved := func(name string) bool { return p.stopping(name) && p.View.Ready(u.partition, name) }
	return !slices.ContainsFunc(u.owners, p.alive) && slices.ContainsFunc(u.owners, saved)
}

// onlyOnStopping reports whether all owners of a unit are stopping.
func (p *planner) onlyOnStopping(u unit) bool {
	return len(u.owners) > 0 && !slices.ContainsFunc(u.owners, func(name string) bool { return !p.stopping(name) })
}
