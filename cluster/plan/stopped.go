package plan

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
)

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
