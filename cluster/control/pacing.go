package control

import (
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// rebalanceEvery is the minimum interval between two plans that move streams for balance.
	rebalanceEvery = 250 * time.Millisecond
	// After a rebalancing, the next waits for a delay that doubles from minBalanceDelay to maxBalanceDelay, so
	// that a fluctuating load is not chased. A change of members, the end of a hold, or a member that is behind
	// ends the delay.
	minBalanceDelay = 2 * time.Second
	maxBalanceDelay = 10 * time.Minute
	// cancelledHold is how long the source or successor of a cancelled handover is left alone. The cause is
	// unknown, so only another offer can show that it has ended. A failed offer does not disturb the stream.
	cancelledHold = handoverTimeout
	// changeWindow is how long the balance is checked often after a change of members, or after a move.
	changeWindow = 5 * time.Second
)

// pacing decides when streams move for balance. It has no I/O or clock, and belongs to the goroutine of Run.
type pacing struct {
	rates streamRates
	held  map[uint64]time.Time // until when a source stays where it is
	// unreachable has the latest Intake.Unreachable of each live member.
	unreachable map[string]map[uint64]bool

	// These describe the processes that may have streams.
	shares        map[identity]float64
	backlogged    bool // one is roster.Backlogged
	delaysResyncs bool // one has roster.Rights.Delays
	unready       bool // one cannot continue a stream yet
	receivers     int  // those that get streams for balance

	resyncing     bool // replicas are moving
	balancing     bool // see plan.Streams.Balancing
	joining       bool // a new member has yet to get its streams
	hasNewReports bool // members have reported since plannedAt

	plannedAt       time.Time // of the latest plan that could move streams
	movedAt         time.Time // when a stream last moved for balance
	sharesChangedAt time.Time
	delay           time.Duration // from movedAt to the next rebalancing
}

// follow takes a new view into account, and ends the holds that have expired.
func (p *pacing) follow(now time.Time, v *state.View, rights map[string]roster.Rights) {
	p.followMembers(now, v, rights)
	if p.resyncing && len(v.Jobs) == 0 {
		p.plannedAt = time.Time{} // streams get their turn before the next step of replica moves
	}
	p.resyncing = len(v.Jobs) > 0
	if p.balancing && len(v.Handovers()) == 0 && now.Sub(p.movedAt) >= changeWindow {
		p.balancing = false // no plan could confirm the end, and replicas must not wait for ever
	}
	maps.DeleteFunc(p.held, func(_ uint64, until time.Time) bool { return !now.Before(until) })
}

func (p *pacing) followMembers(now time.Time, v *state.View, rights map[string]roster.Rights) {
	shares := map[identity]float64{}
	receivers := 0
	p.backlogged = false
	p.delaysResyncs = false
	p.unready = false
	for _, m := range v.Members {
		granted := rights[m.Name]
		if granted.Streams == roster.Loses {
			continue
		}
		if granted.Streams == roster.Gets && granted.Unready == 0 {
			receivers++
		}
		p.backlogged = p.backlogged || granted.States.Any(roster.Backlogged)
		p.delaysResyncs = p.delaysResyncs || granted.Delays
		p.unready = p.unready || granted.Unready > 0

		process := identity{m.ServerID, m.Boot}
		shares[process] = granted.Share
		isNew := p.shares != nil && p.shares[process] == 0
		if isNew && v.NumAssignments() > 0 && progressOf(v, m.Name).Partitions == 0 {
			p.joining = true
		}
	}
	if !maps.Equal(shares, p.shares) {
		p.shares = shares
		p.sharesChangedAt = now
		p.delay = 0
	}
	if receivers > p.receivers { // a hold has ended
		p.plannedAt = time.Time{}
		p.delay = 0
	}
	p.receivers = receivers
}

// observe records a round of health checks.
func (p *pacing) observe(now time.Time, v *state.View, replies []reply) {
	p.rates.observe(now, v, replies)
	p.observeReach(replies)
	p.hasNewReports = true
}

// observeReach records which engines the members cannot reach. A member that missed the round keeps its entry.
func (p *pacing) observeReach(replies []reply) {
	before := p.unreachable
	p.unreachable = map[string]map[uint64]bool{}
	for _, reply := range replies {
		name := reply.member.Name
		if reply.err != nil {
			p.unreachable[name] = before[name]
			continue
		}
		sources := map[uint64]bool{}
		for _, id := range reply.status.Intake.Unreachable {
			sources[id] = true
		}
		if len(sources) != len(before[name]) {
			p.delay = 0
		}
		p.unreachable[name] = sources
	}
}

// holdSource keeps the planner from repeating a source's handover at once.
func (p *pacing) holdSource(source uint64, until time.Time) {
	if p.held == nil {
		p.held = map[uint64]time.Time{}
	}
	p.held[source] = until
}

// lastChange returns when a stream last moved or the members last changed.
func (p *pacing) lastChange() time.Time {
	if p.movedAt.After(p.sharesChangedAt) {
		return p.movedAt
	}
	return p.sharesChangedAt
}

// streams returns the planner's input.
func (p *pacing) streams(now time.Time) plan.Streams {
	// A member that is only just full shows no backlog until a resync adds to its load.
	awaitsStreams := p.joining && now.Sub(p.lastChange()) < changeWindow
	s := plan.Streams{
		Rates:       p.rates.rates,
		Totals:      p.rates.totals,
		Movable:     p.rates.movable,
		Unreachable: p.unreachable,
		Balancing:   p.balancing,
		Behind:      p.backlogged,
		Relieving:   p.delaysResyncs || awaitsStreams,
	}
	if len(p.held) > 0 {
		s.Movable = map[uint64]bool{}
		maps.Copy(s.Movable, p.rates.movable)
	}
	for source := range p.held {
		s.Movable[source] = false
	}
	return s
}

// due reports whether the next plan may move streams for balance.
func (p *pacing) due(now time.Time, s plan.Streams) bool {
	if s.Behind { // only a report says which streams are current
		return p.hasNewReports
	}
	if s.Balancing || now.Sub(p.sharesChangedAt) < changeWindow {
		return now.Sub(p.plannedAt) >= rebalanceEvery
	}
	return now.Sub(p.plannedAt) >= minBalanceDelay && now.Sub(p.movedAt) >= p.delay
}

// planned records a plan that was due. moves says whether it moved a stream, and running whether earlier
// handovers have yet to end.
func (p *pacing) planned(now time.Time, moves, running bool) {
	p.plannedAt = now
	p.hasNewReports = false
	if moves && !p.balancing {
		if now.Sub(p.movedAt) >= 2*maxBalanceDelay || p.backlogged {
			p.delay = 0
		}
		p.delay = min(max(2*p.delay, minBalanceDelay), maxBalanceDelay)
	}
	if moves {
		p.movedAt = now
	}
	p.balancing = moves || (p.balancing && running)
}

// updateJoining ends a join after a plan that could have given the new member streams, and gave it none.
func (p *pacing) updateJoining(settling bool) {
	if !settling && !p.balancing && !p.unready {
		p.joining = false
	}
}

// handoverBudget returns how many handovers may run at once, and how many more may begin: at all, and for balance.
func (p *pacing) handoverBudget(in plan.Input) (limit, free, freeForBalance int) {
	limit = handoverLimit(in.View, in.Loads)
	running := len(in.View.Handovers())
	if in.Streams.Behind {
		limit = max(limit, reliefLimit(min(limit, maxHandovers), p.receivers, p.rates.mean()))
		return limit, limit - running, limit - running
	}
	forBalance := min(limit, forFleet(in.View, balanceHandovers))
	return limit, freeHandovers(limit, maxHandovers, running), freeHandovers(forBalance, balanceHandovers, running)
}
