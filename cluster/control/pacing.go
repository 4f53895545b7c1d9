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
	// that a fluctuating load is not chased. A change of members, the end of a hold, or a member that is behind ends the delay.
	minBalanceDelay, maxBalanceDelay = 2 * time.Second, 10 * time.Minute
	// cancelledHold is how long the source or successor of a cancelled handover is left alone. The cause is
	// unknown, so only another offer can show that it has ended. A failed offer does not disturb the stream.
	cancelledHold = handoverTimeout
	// changingFor is how long the balance is checked often after a change of members, or after a move.
	changingFor = 5 * time.Second
)

// pacing decides when streams move for balance. It has no I/O or clock, and belongs to the goroutine of Run.
type pacing struct {
	rates  streamRates
	shares map[identity]float64 // of the processes that take streams
	held   map[uint64]time.Time // until when a source stays where it is
	// unreachable has the latest Intake.Unreachable of each live member.
	unreachable map[string]map[uint64]bool

	backlogged, delayed bool // one of those processes is roster.Backlogged, or has roster.Rights.Delays
	receivers           int  // those that get streams for balance
	unready             bool // one of them cannot continue a stream yet
	resyncing           bool // replicas are moving

	balancing bool          // see plan.Streams.Balancing
	joining   bool          // a new member has yet to get its streams
	fresh     bool          // members have reported since the latest plan that could move streams
	checked   time.Time     // of the latest plan that could move streams
	moved     time.Time     // when a stream last moved for balance
	changed   time.Time     // when the members last changed
	delay     time.Duration // from moved to the next rebalancing
}

// follow updates the members.
func (r *pacing) follow(now time.Time, v *state.View, rights map[string]roster.Rights) {
	shares := map[identity]float64{}
	receiversBefore := r.receivers
	r.unready = false
	r.backlogged, r.delayed, r.receivers = false, false, 0
	for _, m := range v.Members {
		has, process := rights[m.Name], identity{m.ServerID, m.Boot}
		if has.Streams == roster.Loses {
			continue
		}
		if has.Streams == roster.Gets && has.Unready == 0 {
			r.receivers++
		}
		r.unready = r.unready || has.Unready > 0
		shares[process] = has.Share
		r.backlogged, r.delayed = r.backlogged || has.States.Any(roster.Backlogged), r.delayed || has.Delays
		if r.shares != nil && r.shares[process] == 0 && len(v.Assignments) > 0 {
			r.joining = r.joining || progressOf(v, m.Name).Partitions == 0
		}
	}
	if !maps.Equal(shares, r.shares) {
		r.shares, r.changed, r.delay = shares, now, 0
	}
	if r.receivers > receiversBefore {
		r.checked = time.Time{}
		r.delay = 0
	}
	if r.resyncing && len(v.Jobs) == 0 {
		r.checked = time.Time{} // streams get their turn before the next step of replica moves
	}
	r.resyncing = len(v.Jobs) > 0
	if r.balancing && len(v.Handovers()) == 0 && now.Sub(r.moved) >= changingFor {
		r.balancing = false // no plan could confirm the end, and replicas must not wait for ever
	}
	maps.DeleteFunc(r.held, func(_ uint64, until time.Time) bool { return !now.Before(until) })
}

// observe records a round of health checks.
func (r *pacing) observe(now time.Time, v *state.View, replies []reply) {
	r.rates.observe(now, v, replies)
	r.observeReach(replies)
	r.fresh = true
}

// observeReach records which engines the members cannot reach. A member that missed the round keeps its entry.
func (r *pacing) observeReach(replies []reply) {
	before := r.unreachable
	r.unreachable = map[string]map[uint64]bool{}
	for _, a := range replies {
		name := a.member.Name
		if a.err != nil {
			r.unreachable[name] = before[name]
			continue
		}
		sources := map[uint64]bool{}
		for _, id := range a.status.Intake.Unreachable {
			sources[id] = true
		}
		if len(sources) != len(before[name]) {
			r.delay = 0
		}
		r.unreachable[name] = sources
	}
}

// holdSource keeps the planner from repeating a source's handover at once.
func (r *pacing) holdSource(source uint64, until time.Time) {
	if r.held == nil {
		r.held = map[uint64]time.Time{}
	}
	r.held[source] = until
}

// lastChange returns when a stream last moved or the members last changed.
func (r *pacing) lastChange() time.Time {
	if r.moved.After(r.changed) {
		return r.moved
	}
	return r.changed
}

// streams returns the planner's input.
func (r *pacing) streams(now time.Time) plan.Streams {
	s := plan.Streams{
		Rates: r.rates.rates, Movable: r.rates.movable, Unreachable: r.unreachable, Balancing: r.balancing, Behind: r.backlogged,
		// A member that is only just full shows no backlog until a resync adds to its load.
		Relieving: r.delayed || r.joining && now.Sub(r.lastChange()) < changingFor,
	}
	if len(r.held) > 0 {
		s.Movable = map[uint64]bool{}
		maps.Copy(s.Movable, r.rates.movable)
	}
	for source := range r.held {
		s.Movable[source] = false
	}
	return s
}

// due reports whether the next plan may move streams for balance.
func (r *pacing) due(now time.Time, s plan.Streams) bool {
	if s.Behind { // only a report says which streams are current
		return r.fresh
	}
	if s.Balancing || now.Sub(r.changed) < changingFor {
		return now.Sub(r.checked) >= rebalanceEvery
	}
	return now.Sub(r.checked) >= minBalanceDelay && now.Sub(r.moved) >= r.delay
}

// planned records a plan that was due. moves says whether it moved a stream, and running whether earlier
// handovers have yet to end.
func (r *pacing) planned(now time.Time, moves, running bool) {
	r.checked, r.fresh = now, false
	if moves && !r.balancing {
		if now.Sub(r.moved) >= 2*maxBalanceDelay || r.backlogged {
			r.delay = 0
		}
		r.delay = min(max(2*r.delay, minBalanceDelay), maxBalanceDelay)
	}
	if moves {
		r.moved = now
	}
	r.balancing = moves || r.balancing && running
}
