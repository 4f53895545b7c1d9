package control

import (
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A receiver replays at most one stream for every replayShare that it ingests or should ingest, but at least minReplays,
// so that the backlog of a slow member does not put it behind too.
const (
	replayShare = 8
	minReplays  = 2
)

// evacuation moves the streams of slow members. A handover would wait until the member has read its backlog.
type evacuation struct {
	view   *state.View
	rights map[string]roster.Rights
	rates  *streamRates
}

// failsOver reports whether a planned move of a source is a failover, although its ingest node is alive.
func (e evacuation) failsOver(source uint64) bool {
	return e.isEvacuated(source) || e.isOverdue(source)
}

// isEvacuated reports whether a source is on a member that loses all streams, and can be replayed.
func (e evacuation) isEvacuated(source uint64) bool {
	return e.rights[e.view.Assignment(source).Node].Evacuated() && e.hasReplay(source)
}

// isOverdue reports whether a source has a backlog on a member that stays behind, and can be replayed.
func (e evacuation) isOverdue(source uint64) bool {
	a := e.view.Assignment(source)
	epoch, waits := e.rates.waiting[source]
	return waits && epoch == a.AssignmentEpoch && e.isSlow(a.Node) && e.hasReplay(source)
}

func (e evacuation) isSlow(member string) bool {
	return e.rights[member].Alive() && e.rights[member].States.Any(roster.Slow)
}

// hasReplay reports whether a source's engine can replay what its ingest node has not read.
func (e evacuation) hasReplay(source uint64) bool {
	s, _ := e.view.Catalog.Source(source)
	return s.ReplayEndpoint != "" && !e.rates.noReplay[source]
}

// withOverdue adds the overdue sources to plan.Streams.Movable. A member's other streams go first, because they can
// be handed over only while they are current, and the few failovers that fit would take their places in the plan.
func (e evacuation) withOverdue(movable map[uint64]bool) map[uint64]bool {
	if !slices.ContainsFunc(e.view.Members, func(m state.Member) bool { return e.isSlow(m.Name) }) {
		return movable
	}
	handsOver := map[string]bool{}
	for source, a := range e.view.AllAssignments() {
		if movable[source] && a.Handover.ID == 0 {
			handsOver[a.Node] = true
		}
	}
	out := maps.Clone(movable)
	for source := range e.rates.waiting {
		if e.isOverdue(source) && !handsOver[e.view.Assignment(source).Node] {
			out[source] = true
		}
	}
	return out
}

// withdrawOffers ends the handovers that a failover replaces.
func (e evacuation) withdrawOffers() (out []state.Command) {
	for _, source := range e.view.Handovers() {
		if a := e.view.Assignment(source); a.Handover.Offered() && e.isEvacuated(source) {
			out = append(out, advanceHandover(e.view, source, state.HandoverCancel))
		}
	}
	return out
}

// split takes from a plan the failovers that fit into the receivers' budgets, and drops the others. Streams without replay
// stay in the plan. Those that are behind wait for the member's other streams, which frees the capacity to read them.
func (e evacuation) split(cmds []state.Command) (failovers, rest []state.Command) {
	if !slices.ContainsFunc(e.view.Members, func(m state.Member) bool { return e.rights[m.Name].Evacuated() || e.isSlow(m.Name) }) {
		return nil, cmds
	}
	budget := e.budgets()
	hasQuickMoves := map[string]bool{}
	for _, cmd := range cmds {
		if a := cmd.Assign; a != nil && (e.failsOver(a.Source) || e.rates.movable[a.Source]) {
			hasQuickMoves[e.view.Assignment(a.Source).Node] = true
		}
	}
	for _, cmd := range cmds {
		a := cmd.Assign
		if a == nil {
			rest = append(rest, cmd)
			continue
		}
		switch from := e.view.Assignment(a.Source).Node; {
		case e.failsOver(a.Source):
			budget[a.Node]--
			if budget[a.Node] >= 0 {
				failovers = append(failovers, cmd)
			}
		case !e.rights[from].Evacuated() || e.rates.movable[a.Source] || !hasQuickMoves[from]:
			rest = append(rest, cmd)
		}
	}
	return failovers, rest
}

// catchesUp reports whether a source has yet to catch up after its reassignment.
func catchesUp(v *state.View, source uint64) bool {
	s, _ := v.Catalog.Source(source)
	return slices.ContainsFunc(s.Ranks, func(r catalog.Rank) bool { return r.CatchingUp })
}

// budgets returns how many more streams each member may replay.
func (e evacuation) budgets() map[string]int {
	streams := map[string]int{}
	replaying := map[string]int{}
	out := map[string]int{}
	for _, s := range e.view.Catalog.Sources() {
		node := e.view.Assignment(s.ID).Node
		streams[node]++
		if catchesUp(e.view, s.ID) {
			replaying[node]++
		}
	}
	for _, m := range e.view.Members {
		share := int(e.rights[m.Name].Share * float64(e.view.NumAssignments()/len(e.view.Members)))
		out[m.Name] = max(minReplays, max(streams[m.Name], share)/replayShare) - replaying[m.Name]
	}
	return out
}
