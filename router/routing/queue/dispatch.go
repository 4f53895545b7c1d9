package queue

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

const (
	// pollInterval is the mean time between two calls of Dispatch while requests wait. Room also appears without
	// an event at this router: a prefill advances, another router's request ends, or a rank returns to service.
	// The interval is about one pass of a fast engine, which admits requests only between passes.
	pollInterval = 10 * time.Millisecond
	// reviewInterval is how often a lane's first request is decided again, although its rank is still full. Each
	// decision is a pass over the ranks, so the interval grows in proportion to the lanes beyond reviewedLanes.
	reviewInterval = 250 * time.Millisecond
	reviewedLanes  = 64
	// idleSearch bounds the ranks that one Dispatch passes over in vain to find a parked request for an idle rank. That
	// rank may suit no request, as when it lacks their adapter.
	idleSearch = 1024
	// A search for room passes over all ranks, and a larger fleet also ends more requests. So for every batchRanks ranks,
	// Dispatch pauses for batchPause, at most until the next poll, and one more request is placed by the same usage.
	batchRanks = 256
	batchPause = 250 * time.Microsecond
	// A router is deprived if it has fewer requests in flight than deprivedShare of the other routers' mean.
	deprivedShare = 0.25
	// Passes may take minSlowdown times an idle rank's while at least overloadShare of the last refusalMemory requests
	// were refused. With fewer refusals, they may take longer in proportion. No measurement yields minSlowdown. It
	// stands in for a pace that the client has not stated, and equals the goodput model's default target. A client that
	// needs a quicker pace must state it, and one that accepts a slower pace loses about a tenth of its timely requests.
	minSlowdown = 4
	// Each router counts its own refusals. One with a looser limit takes the others' room, and so keeps refusing less.
	// overloadShare is small so that all routers reach the same limit soon.
	overloadShare = 1.0 / 32
	refusalMemory = 128
)

// laneKey says what the requests of a lane wait for. If the first one cannot be sent, the others cannot either.
type laneKey struct {
	home       *policy.Load // the rank that caches their prompts; nil = any
	candidates uint64       // a sum over the IDs of the ranks that may take them, and Queue.changes
	cold       bool
	paced      bool
}

// lane holds parked requests.
type lane struct {
	laneKey
	requests sorted[*Request] // by priority, turn and arrival
	time     float64          // the requests' expected engine time
	review   time.Duration
	round    uint64 // the last Queue.round in which the first request stayed parked
}

// fleet is the state of a queue's ranks at one moment.
type fleet struct {
	policy.Usage
	ranks []*policy.Load
	peers int
	// searched is the number of ranks that decisions have passed over without sending a parked request.
	searched int
}

// deprived reports whether the other routers keep the engines to themselves, as routers without a queue would. The
// engines might then never have room, so this router holds nothing either. Requests that skip a queue have no claim.
func (f *fleet) deprived() bool {
	outnumbered := f.peers > 0 && float64(f.Own.Requests*f.peers) < deprivedShare*float64(f.Peers.Requests)
	return outnumbered && (f.Peers.Claim == 0 || f.lag() > 0)
}

// lag returns how far this router's claim on the engines is below the other routers' mean, from 0 to 1. If the claims
// are equal, a tenant's weight gets the same engine time at each router where the tenant waits; see class.claim.
func (f *fleet) lag() float64 {
	if f.peers == 0 || f.Peers.Claim == 0 {
		return 0
	}
	return max(1-float64(f.Own.Claim)*float64(f.peers)/float64(f.Peers.Claim), 0)
}

// open reports whether requests are sent without regard to room. If no rank is in service, each request gets its
// engine's error.
func (f *fleet) open() bool { return len(f.ranks) == 0 || f.deprived() }

// courtesy returns how long the router leaves a free slot to the others, unless its request is urgent. A router sees
// its own requests end first, so it would otherwise keep its slots for good. Urgent requests of any router thus go
// first, and then the routers that lag.
func (f *fleet) courtesy() time.Duration {
	switch {
	case f.peers == 0:
		return 0
	case f.lag() > 0:
		return policy.MaxCourtesy / 2
	}
	return policy.MaxCourtesy
}

// need returns what a request asks of a rank.
func (q *Queue) need(now time.Duration, r *Request, f *fleet) policy.Need {
	need := policy.Need{
		Stance: q.stance(now, r.class),
		Pace:   r.Pace,
		Usual:  f.Usual,
	}
	// Once a request waits in an engine, it can no longer be refused, and a later one cannot pass it.
	if need.Stance == policy.Alone && (r.Deadline > 0 || r.Priority < Normal) {
		need.Stance = policy.Yielding
	}
	if need.Stance != policy.Urgent {
		need.Courtesy = f.courtesy()
		need.Lag = f.lag()
		need.Deferred = q.thrash.defers(now, r)
		need.Slowdown = q.slowdown(r)
	}
	contested := need.Stance == policy.Yielding && now < q.urgentUntil
	if r.warmth != warm && (need.Pace > 0 || need.Slowdown > 0 || contested) {
		room := q.balancer.Room(now, need)
		need.Prefill = room.Prefill(r.Prompt, 0)
	}
	// A stream's first token restarts the rank's backlog a round trip late, so the engine would idle before the next.
	if contested && !r.Prompt.Streamed {
		need.Obstacle = need.Prefill
	}
	need.Reserved = contested && f.Scarce
	return need
}

// slowdown returns a request's policy.Need.Slowdown. An overloaded fleet would fill every pass with prefills, so that
// each stream begins in time and then crawls. A request without a deadline cannot be refused, and would take the room
// that the others leave, so sending one lifts the limit.
func (q *Queue) slowdown(r *Request) float64 {
	if r.Deadline == 0 || q.refused < 1.0/refusalMemory {
		return 0
	}
	return minSlowdown * max(overloadShare/q.refused, 1)
}

// hasRoom reports whether any rank meets a need.
func (q *Queue) hasRoom(now time.Duration, need policy.Need, f *fleet) bool {
	room := q.balancer.Room(now, need)
	return f.open() || slices.ContainsFunc(f.ranks, room.On)
}

// Dispatch sends the waiting requests for which there is room, and ends the waits that have run out. Call it after
// each first token and each end of a request, and at the time that Next returns.
func (q *Queue) Dispatch(now time.Duration) {
	if q.Len() == 0 || now < min(q.pausedUntil, q.nextPoll) {
		return
	}
	q.round++
	q.forgetIdle(now)
	// Routers that polled at the same moments would all fill the same room, so the interval varies.
	jitter := (uint64(now) + q.round) * 0x9e3779b97f4a7c15 >> 32 % uint64(pollInterval)
	q.nextPoll = now + pollInterval/2 + time.Duration(jitter)
	for q.Len() > 0 && q.expiries.first().expires <= now {
		if r := q.expiries.first(); r.Deadline > 0 {
			q.refuse(now, r)
		} else {
			q.force(now, r)
		}
	}
	f := fleet{ranks: q.cfg.Ranks(), peers: q.cfg.Peers()}
	if !slices.Equal(q.ranks, f.ranks) {
		q.ranks = slices.Clone(f.ranks)
		q.changes++
	}
	if f.peers > 0 {
		f.Usage = policy.UsageOf(f.ranks, now) // for the courtesy
	}
	batch := len(f.ranks) / batchRanks
	q.pausedUntil = now + time.Duration(batch)*batchPause
	for placed := 0; q.Len() > 0; placed++ {
		if placed%(batch+1) == 0 {
			f.Usage = policy.UsageOf(f.ranks, now-f.courtesy())
		}
		r := q.next(now, &f)
		if r == nil {
			return
		}
		q.place(now, r, &f)
	}
}

// next returns the first of the requests that may find room, or nil.
func (q *Queue) next(now time.Duration, f *fleet) *Request {
	var best *Request
	if q.turns.Len() > 0 {
		r := q.firstInLine(now, q.turns.first())
		need := q.need(now, r, f)
		need.Deferred = false // a request with a special need is parked, so that it blocks no other
		need.Pace = 0
		need.Slowdown = 0
		if q.hasRoom(now, need, f) {
			best = r
		}
	}
	for _, l := range q.lanes {
		r := l.requests.first()
		if l.round != q.round && (best == nil || !q.before(now, best, r)) && q.mayLeave(now, l, f) {
			best = r
		}
	}
	return best
}

func (q *Queue) firstInLine(now time.Duration, c *class) *Request {
	warm, cold := front(&c.warm), front(&c.cold)
	if warm == nil || cold != nil && q.before(now, cold, warm) {
		return cold
	}
	return warm
}

// before reports whether a goes before b.
func (q *Queue) before(now time.Duration, a, b *Request) bool {
	return cmp.Or(compareTurns(a.class, b.class), cmp.Compare(q.thrash.due(now, a), q.thrash.due(now, b))) < 0
}

// mayLeave reports whether a lane's first request is worth a new decision.
func (q *Queue) mayLeave(now time.Duration, l *lane, f *fleet) bool {
	if f.Idle && f.searched < idleSearch || now >= l.review || f.open() {
		return true
	}
	need := q.need(now, l.requests.first(), f)
	if l.home == nil {
		return q.hasRoom(now, need, f)
	}
	room := q.balancer.Room(now, need)
	return room.On(l.home)
}

// place gives a request its turn: the request is sent, parked or refused.
func (q *Queue) place(now time.Duration, r *Request, f *fleet) {
	candidates := r.Host.Candidates(now)
	start := q.balancer.Discount(now, r.Prompt, candidates)
	room := q.balancer.Room(now, q.need(now, r, f))
	i, atHome := q.choose(now, r, candidates, start, &room)
	late := func(i int) bool {
		return r.Deadline > 0 && now+room.FirstToken(r.Prompt, &candidates[i]) > r.deadline()
	}
	if !room.On(candidates[i].Load) {
		other, found := q.cheapestWithRoom(now, r, candidates, start, &room)
		switch {
		case found && (late(i) || !atHome && !suitsBetter(&candidates[i], &candidates[other])):
			i = other
		case !f.open() && !slices.ContainsFunc(candidates, isIdle):
			if r.state == parked {
				f.searched += len(f.ranks)
			}
			q.park(now, r, candidates, i, found || r.warmth == warm)
			return
		}
	}
	if now > r.added && late(i) {
		q.refuse(now, r)
		return
	}
	if r.warmth != warm && q.stance(now, r.class) != policy.Urgent {
		prefill := room.Prefill(r.Prompt, candidates[i].Cached)
		q.thrash.sent(now, r, prefill*time.Duration(f.peers+1)/time.Duration(len(candidates)))
	}
	q.send(now, r, candidates, i)
}

func isIdle(c policy.Candidate) bool { return c.Load.Idle() }

// suitsBetter reports whether a request loses a cached prefix or a loaded adapter if it goes to b instead of a.
func suitsBetter(a, b *policy.Candidate) bool {
	return a.Cached > b.Cached+policy.Stride || a.Junction > b.Junction || a.Adapter < b.Adapter
}

// choose is the policy's choice, with the wait behind the parked requests added to each rank's cost. A request that
// is parked already expects to wait as long again for its rank, so it leaves a rank that has stalled.
func (q *Queue) choose(now time.Duration, r *Request, candidates []policy.Candidate, start uint64, room *policy.Room) (i int, atHome bool) {
	for _, l := range q.lanes {
		switch {
		case l.home == nil:
		case l != r.lane && !q.passes(r, l.requests.first()):
			l.home.Parked += float32(l.time)
		case l == r.lane && !room.On(l.home):
			l.home.Parked += float32((now - r.parkedAt).Seconds())
		}
	}
	i, atHome = q.balancer.Choose(now, r.Prompt, candidates, start)
	for _, l := range q.lanes {
		if l.home != nil {
			l.home.Parked = 0
		}
	}
	return i, atHome
}

// passes reports whether r would go clearly before another class's parked request, and so before the others of its lane.
func (q *Queue) passes(r, parked *Request) bool {
	if r.Priority != parked.Priority {
		return r.Priority > parked.Priority
	}
	return r.class != parked.class && r.class.used < parked.turn-q.headStart(r.class)/2
}

func (q *Queue) cheapestWithRoom(now time.Duration, r *Request, candidates []policy.Candidate, start uint64, room *policy.Room) (i int, found bool) {
	q.roomy = q.roomy[:0]
	for _, c := range candidates {
		if room.On(c.Load) {
			q.roomy = append(q.roomy, c)
		}
	}
	if len(q.roomy) == 0 {
		return 0, false
	}
	best := q.roomy[q.balancer.Cheapest(now, r.Prompt, q.roomy, start)].Load
	return slices.IndexFunc(candidates, func(c policy.Candidate) bool { return c.Load == best }), true
}

// force sends a request, whether or not a rank has room.
func (q *Queue) force(now time.Duration, r *Request) {
	candidates := r.Host.Candidates(now)
	i, _ := q.balancer.Choose(now, r.Prompt, candidates, q.balancer.Discount(now, r.Prompt, candidates))
	q.send(now, r, candidates, i)
}

// park moves a request to the lane for candidate i, or for any of its candidates unless it is bound to that one.
func (q *Queue) park(now time.Duration, r *Request, candidates []policy.Candidate, i int, bound bool) {
	key := laneKey{candidates: q.changes, cold: r.warmth != warm, paced: r.Pace > 0 || q.slowdown(r) > 0}
	if bound {
		key.home = candidates[i].Load
	}
	for _, c := range candidates {
		key.candidates += c.ID * (c.ID | 1)
	}
	l := q.laneFor(now, key)
	if r.state == parked { // one decision for each lane and round, or a request could move between two lanes forever
		q.reviewed(now, l)
		if r.lane.candidates == key.candidates {
			q.reviewed(now, r.lane)
		}
	}
	if l == r.lane {
		return
	}
	c := r.class
	q.stepOut(r)
	r.time = q.balancer.ExpectedTime(r.Prompt, &candidates[i])
	if r.state == inLine {
		r.state = parked
		r.turn = c.nextTurn()
		r.parkedAt = now
	}
	c.promised += r.time
	r.lane = l
	l.time += r.time
	l.requests.add(r)
}

func (q *Queue) reviewed(now time.Duration, l *lane) {
	l.round = q.round
	l.review = now + reviewInterval*time.Duration(max(len(q.lanes), reviewedLanes))/reviewedLanes
}

func (q *Queue) laneFor(now time.Duration, key laneKey) *lane {
	if i := slices.IndexFunc(q.lanes, func(l *lane) bool { return l.laneKey == key }); i >= 0 {
		return q.lanes[i]
	}
	l := &lane{laneKey: key}
	q.reviewed(now, l)
	l.requests.position = func(r *Request) *int { return &r.lanePosition }
	l.requests.less = func(a, b *Request) bool {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.turn, b.turn), cmp.Compare(a.Arrival, b.Arrival)) < 0
	}
	q.lanes = append(q.lanes, l)
	return l
}

func (q *Queue) leaveLane(r *Request) {
	l := r.lane
	r.lane = nil
	r.class.promised -= r.time
	l.time -= r.time
	l.requests.remove(r)
	if l.requests.Len() == 0 {
		i := slices.Index(q.lanes, l)
		q.lanes = slices.Delete(q.lanes, i, i+1)
	}
}
