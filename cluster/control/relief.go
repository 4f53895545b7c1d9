package control

import (
	"cmp"
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// rebalanceEvery is the minimum interval between two plans that move streams for balance.
	rebalanceEvery = 250 * time.Millisecond
	// After a rebalancing, the next waits for a delay that doubles from minBalanceDelay to maxBalanceDelay, so
	// that a fluctuating load is not chased. A change of members, or a member that is behind, ends the delay.
	minBalanceDelay, maxBalanceDelay = 2 * time.Second, 10 * time.Minute
	// cancelledHold is how long the source or successor of a cancelled handover is left alone.
	cancelledHold = time.Minute
	// recoveringFor is how long a member counts as recovering after its latest progress.
	recoveringFor = 20 * time.Second
	// changingFor is how long the balance is checked often after a change of members, or after a move.
	changingFor = 5 * time.Second
	// A member that stays behind for slowAfter without progress is slower than its weight says. Its share is
	// multiplied by slowFactor, down to minCapacity, until it has not been behind for slowFor.
	slowAfter, slowFor      = 10 * time.Second, 10 * time.Minute
	slowFactor, minCapacity = 0.7, 0.1
)

// relief decides when streams move for balance, and tracks the members that are behind. It has no I/O or clock,
// and belongs to the goroutine of Run.
type relief struct {
	rates   streamRates
	members map[string]*memberLoad // the live members that take streams, by name
	held    map[uint64]time.Time   // until when a source stays where it is

	balancing bool          // see plan.Streams.Balancing
	joining   bool          // a new member has yet to get its streams
	fresh     bool          // members have reported since the latest plan that could move streams
	checked   time.Time     // of the latest plan that could move streams
	moved     time.Time     // when a stream last moved for balance
	changed   time.Time     // when the members last changed
	delay     time.Duration // from moved to the next rebalancing
}

// memberLoad is the history of one process of a member.
type memberLoad struct {
	boot       uint64
	share      float64   // see state.Quarantine.Share
	unknown    bool      // it has not reported to this leader, and may have been behind under the previous one
	behind     bool      // it has recently paused streams, and some still wait
	behindAt   time.Time // when it last had
	peak, low  int       // the most waiting streams since it fell behind, and the fewest since that peak
	progressed time.Time // when it fell behind, or low last fell
	slowedAt   time.Time // when capacity was last lowered
	capacity   float64   // see plan.Streams.Capacity; 0 = not lowered
	heldUntil  time.Time // it gets no streams before this time
}

// follow updates the members.
func (r *relief) follow(now time.Time, v *state.View, health map[string]plan.Health) {
	members := map[string]*memberLoad{}
	for _, m := range v.Members {
		if !m.TakesStreams() || !isAlive(health, m.Name) {
			continue
		}
		members[m.Name] = r.members[m.Name]
		if l := members[m.Name]; l == nil || l.boot != m.Boot || l.share != m.Quarantine.Share() {
			members[m.Name] = &memberLoad{boot: m.Boot, share: m.Quarantine.Share(), unknown: r.members == nil}
			r.joining = r.joining || r.members != nil && len(v.Assignments) > 0 && progressOf(v, m.Name).Partitions == 0
		}
	}
	if !maps.Equal(members, r.members) {
		r.members, r.changed, r.delay = members, now, 0
	}
	if r.balancing && len(v.Handovers()) == 0 && now.Sub(r.moved) >= changingFor {
		r.balancing = false // no plan could confirm the end, and replicas must not wait for ever
	}
	maps.DeleteFunc(r.held, func(_ uint64, until time.Time) bool { return !now.Before(until) })
}

// observe records a round of health checks.
func (r *relief) observe(now time.Time, v *state.View, replies []reply) {
	r.rates.observe(now, v, replies)
	r.fresh = true
	for _, a := range replies {
		if l := r.members[a.member.Name]; l != nil && a.err == nil {
			l.observe(now, a.status.Intake)
		}
	}
	spare := false // moving streams helps only if some member can take them
	for _, l := range r.members {
		spare = spare || now.Sub(l.behindAt) >= slowAfter
	}
	for _, l := range r.members {
		stagnant := min(now.Sub(l.progressed), now.Sub(l.slowedAt), now.Sub(r.moved), now.Sub(r.changed))
		switch {
		case len(v.Jobs) > 0: // resyncs are a passing load
			l.slowedAt = now
		case l.behind && spare && stagnant >= slowAfter:
			l.capacity, l.slowedAt = max(minCapacity, slowFactor*cmp.Or(l.capacity, 1)), now
		case now.Sub(l.behindAt) >= slowFor:
			l.capacity = 0
		}
	}
}

func (l *memberLoad) observe(now time.Time, in Intake) {
	l.unknown = false
	waiting := 0
	for _, s := range in.Sources {
		if s.Waiting {
			waiting++
		}
	}
	switch {
	case !in.Behind:
	case now.Sub(l.behindAt) >= slowAfter:
		l.peak, l.low, l.progressed = waiting, waiting, now
	case waiting > l.peak:
		l.peak, l.low = waiting, waiting
	case waiting < l.low:
		l.low, l.progressed = waiting, now
	}
	if in.Behind {
		l.behindAt = now
	}
	l.behind = waiting > 0 && now.Sub(l.behindAt) < changingFor // a node that lacks CPU renews its level late
}

// cancelled keeps the planner from repeating a handover that was cancelled.
func (r *relief) cancelled(now time.Time, source uint64, h state.Handover) {
	if r.held == nil {
		r.held = map[uint64]time.Time{}
	}
	hold := cancelledHold
	if from := r.members[h.From]; from != nil && from.behind { // its load explains the failure, and relief cannot wait
		hold = changingFor
	}
	r.held[source] = now.Add(hold)
	if l := r.members[h.To]; l != nil && h.Step == state.HandoverOffer { // it may reach no engine
		l.heldUntil = now.Add(hold)
	}
}

// streams returns the planner's input.
func (r *relief) streams(now time.Time) plan.Streams {
	s := plan.Streams{
		Rates: r.rates.rates, Movable: r.rates.movable, Balancing: r.balancing,
		// A member that is only just full shows no backlog until a resync adds to its load.
		Relieving: r.joining && min(now.Sub(r.moved), now.Sub(r.changed)) < changingFor,
		Capacity:  map[string]float64{}, Unsuitable: map[string]bool{},
	}
	if len(r.held) > 0 {
		s.Movable = map[uint64]bool{}
		maps.Copy(s.Movable, r.rates.movable)
	}
	for source := range r.held {
		s.Movable[source] = false
	}
	for name, l := range r.members {
		s.Capacity[name], s.Unsuitable[name] = cmp.Or(l.capacity, 1), l.behind || now.Before(l.heldUntil)
		s.Behind = s.Behind || l.behind
		s.Relieving = s.Relieving || (l.behind || l.unknown) && min(now.Sub(l.progressed), now.Sub(r.moved), now.Sub(r.changed)) < recoveringFor
	}
	return s
}

// due reports whether the next plan may move streams for balance.
func (r *relief) due(now time.Time, s plan.Streams) bool {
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
func (r *relief) planned(now time.Time, moves, running bool) {
	r.checked, r.fresh = now, false
	if moves && !r.balancing {
		if now.Sub(r.moved) >= 2*maxBalanceDelay || r.streams(now).Behind {
			r.delay = 0
		}
		r.delay = min(max(2*r.delay, minBalanceDelay), maxBalanceDelay)
	}
	if moves {
		r.moved = now
	}
	r.balancing = moves || r.balancing && running
}
