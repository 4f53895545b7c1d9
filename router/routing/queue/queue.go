// Package queue holds requests at the router while the engines are full, and decides which goes next. Like package
// policy, it does no I/O, reads no clock and takes no locks, so the goodput model runs the same code as a router. The
// caller serializes all calls on a Queue and its LoadBalancer. DESIGN.md has the rules and their evidence.
//
//	queue.go     a request's states, and the calls that change them
//	class.go     priorities, and the tenants' turns
//	dispatch.go  the choice of the next request, and of its rank
//	thrash.go    warm and cold requests
//	shed.go      requests beyond the router's memory
package queue

import (
	"container/list"
	"math"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// MaxWait bounds the wait of a request without a deadline. The request is then sent, even to a full rank.
const MaxWait = 30 * time.Minute

// Never is the result of Queue.Next while no request waits.
const Never = time.Duration(math.MaxInt64)

// Host connects a request to its router. The queue calls either Send or Refuse once for each Add, unless the request
// is removed. The methods must not call the queue.
type Host interface {
	// Candidates lists the ranks that may take the request now, as for policy.LoadBalancer.Book. There must be at
	// least one. The result need only last until the next call of any Host.
	Candidates(now time.Duration) []policy.Candidate
	// Send books the request with policy.LoadBalancer.Assign. The candidates are those of the last call.
	Send(now time.Duration, candidates []policy.Candidate, i int)
	Refuse(now time.Duration, why *Refusal)
}

// Refusal is the error of a request that cannot meet its deadline. The queue refuses no other request.
type Refusal struct {
	RetryAfter time.Duration // from a second to a minute
}

func (*Refusal) Error() string { return "the engines are full" }

// state is where a request is. Add moves a request from outside to inLine, or straight to sent. Its turn moves it to
// sent or to parked, and from parked it is sent. Remove, a refusal and Done move it outside.
type state uint8

const (
	outside state = iota
	inLine        // it waits for its turn
	parked        // it has had its turn, and waits in a lane for a rank that suits it
	sent
)

// Request is a request for the queue. The caller sets the exported fields, and leaves them alone from Add until the
// request has ended.
type Request struct {
	Terms
	Prompt  *policy.Prompt
	Arrival time.Duration // when the router received the request
	Bytes   int           // the memory that the request holds while it waits
	Host    Host

	state   state
	class   *class
	retried bool // the request has been sent before, and so has had its turn
	warmth  warmth
	time    float64 // the expected engine time, once the request is parked or sent

	// While the request waits.
	added, expires  time.Duration
	inClass, inList *list.Element // in class.waiting, and in class.warm or class.cold
	expiryPosition  int
	credits         []uint64 // see policy.LoadBalancer.KeepCredits

	// While the request is parked.
	lane         *lane
	turn         float64 // its class.used when it is expected to be sent; see class.nextTurn
	parkedAt     time.Duration
	lanePosition int
}

func (r *Request) deadline() time.Duration { return r.Arrival + min(r.Deadline, MaxWait) }

// Config describes the ranks behind a queue.
type Config struct {
	// Ranks returns the ranks that are in service. The result need only last until the next call.
	Ranks func() []*policy.Load
	// Peers returns the number of other routers that have requests in flight. An idle one has no share to keep.
	Peers func() int
}

// Queue holds one router's requests for the ranks of one model.
type Queue struct {
	cfg      Config
	balancer *policy.LoadBalancer

	classes  map[classKey]*class
	levels   map[Priority]*level
	turns    sorted[*class]   // the classes with requests in line, by compareTurns
	sizes    sorted[*class]   // the classes with waiting requests, the largest first
	expiries sorted[*Request] // all waiting requests
	lanes    []*lane
	bytes    int

	idle    list.List     // of *class without requests, the longest idle first
	sweptAt time.Duration // of the last forgetIdle

	highest      Priority // among the recent requests
	highestUntil time.Duration
	urgentUntil  time.Duration // an urgent request has arrived lately
	meanTime     float64       // the expected engine time of a request
	refused      float64       // the share of the recent requests; see slowdown
	thrash       thrash

	// The ranks in service, and how often they have changed. A rank that returns may suit only some requests of a lane,
	// so each change makes all requests move to new lanes, one by one.
	ranks   []*policy.Load
	changes uint64

	round       uint64 // counts the calls of Dispatch
	nextPoll    time.Duration
	pausedUntil time.Duration      // see batchPause
	roomy       []policy.Candidate // scratch space of cheapestWithRoom
}

// New returns an empty queue.
func New(balancer *policy.LoadBalancer, cfg Config) *Queue {
	q := &Queue{cfg: cfg, balancer: balancer, classes: map[classKey]*class{}, levels: map[Priority]*level{}}
	q.turns.less = func(a, b *class) bool { return compareTurns(a, b) < 0 }
	q.turns.position = func(c *class) *int { return &c.turnPosition }
	q.sizes.less = func(a, b *class) bool { return a.bytes > b.bytes }
	q.sizes.position = func(c *class) *int { return &c.sizePosition }
	q.expiries.less = func(a, b *Request) bool { return a.expires < b.expires }
	q.expiries.position = func(r *Request) *int { return &r.expiryPosition }
	return q
}

// Len returns the number of waiting requests.
func (q *Queue) Len() int { return q.expiries.Len() }

// Bytes returns the memory of the waiting requests.
func (q *Queue) Bytes() int { return q.bytes }

// Next returns when Dispatch is due even if no request ends, or Never.
func (q *Queue) Next() time.Duration {
	if q.Len() == 0 {
		return Never
	}
	return q.nextPoll
}

// Add sends a request, holds it or refuses it. After Done, the request may be added again for another attempt, and
// then goes before the other requests of its tenant.
func (q *Queue) Add(now time.Duration, r *Request) {
	q.join(now, r)
	r.added = now
	candidates := r.Host.Candidates(now)
	start := q.balancer.Discount(now, r.Prompt, candidates)
	if q.Len() == 0 && !q.thrash.overloaded(now) {
		i, _ := q.balancer.Choose(now, r.Prompt, candidates, start)
		r.warmth = warmthOf(r.Prompt, inAnyTier(candidates[i].Cached, candidates[i:i+1]))
		room := q.balancer.Room(now, q.need(now, r, &fleet{Usage: policy.Usage{Scarce: true}}))
		if room.On(candidates[i].Load) {
			q.send(now, r, candidates, i)
			return
		}
	}
	cached := policy.Known(r.Prompt, candidates)
	r.credits = q.balancer.KeepCredits(r.Prompt, candidates)
	q.hold(now, r, inAnyTier(cached, candidates))
	lastStart := Never
	if r.Deadline > 0 {
		room := q.balancer.Room(now, policy.Need{})
		lastStart = r.deadline() - room.Lead(r.Prompt, cached)
	}
	if lastStart < now+2*pollInterval { // the request cannot wait for a poll
		q.pausedUntil = 0
	}
	q.Dispatch(now)
	if r.Deadline > 0 && (r.state == inLine || r.state == parked) {
		q.limitWait(now, r, lastStart)
	}
}

// limitWait refuses a request that has just begun to wait, if it is expected to miss its deadline. Otherwise the
// wait ends at lastStart, when the prefill could no longer finish in time.
func (q *Queue) limitWait(now time.Duration, r *Request, lastStart time.Duration) {
	if now+r.class.expectedWait(now, r) >= lastStart {
		q.refuse(now, r)
		return
	}
	r.expires = lastStart
	q.expiries.moved(r)
}

// hold puts a request in line.
func (q *Queue) hold(now time.Duration, r *Request, cached int) {
	c := r.class
	r.state = inLine
	r.warmth = warmthOf(r.Prompt, cached)
	r.expires = now + MaxWait
	q.expiries.add(r)
	if c.waiting.Len() == 0 {
		c.advanced = now
		c.foundRoom = now
		c.demand = c.weight
		c.level.demand += c.demand
		q.sizes.add(c)
	}
	if c.inLine() == 0 {
		q.turns.add(c)
	}
	push := (*list.List).PushBack
	if r.retried {
		push = (*list.List).PushFront
	}
	r.inClass = push(&c.waiting, r)
	r.inList = push(r.line(), r)
	q.addBytes(c, r.Bytes)
}

func (r *Request) line() *list.List {
	if r.warmth == warm {
		return &r.class.warm
	}
	return &r.class.cold
}

func (q *Queue) addBytes(c *class, bytes int) {
	q.bytes += bytes
	c.bytes += bytes
	q.sizes.moved(c)
}

// stepOut takes a waiting request out of its line or its lane.
func (q *Queue) stepOut(r *Request) {
	if r.state == parked {
		q.leaveLane(r)
		return
	}
	r.line().Remove(r.inList)
	if r.class.inLine() == 0 {
		q.turns.remove(r.class)
	}
}

// release ends a request's wait. The caller sets the next state.
func (q *Queue) release(r *Request) {
	c := r.class
	q.stepOut(r)
	q.balancer.ReleaseCredits(r.credits)
	r.credits = nil
	q.expiries.remove(r)
	q.addBytes(c, -r.Bytes)
	c.waiting.Remove(r.inClass)
	if c.waiting.Len() == 0 {
		c.level.demand -= c.demand
		c.demand = 0
		q.sizes.remove(c)
	}
}

// send books a request on candidate i, and charges its tenant.
func (q *Queue) send(now time.Duration, r *Request, candidates []policy.Candidate, i int) {
	c := r.class
	if r.state != outside {
		q.release(r)
	}
	if now > r.added {
		c.interval += ((now - c.advanced).Seconds() - c.interval) / memory
		c.advanced = now
		c.foundRoom = now
	}
	q.refused -= q.refused / refusalMemory
	if r.Deadline == 0 {
		q.refused = 0
	}
	r.Prompt.Urgent = q.stance(now, c) == policy.Urgent
	r.Prompt.Claim = c.claim()
	q.thrash.count(r.Prompt, inAnyTier(candidates[i].Cached, candidates[i:i+1]))
	r.state = sent
	r.retried = true
	r.time = q.balancer.ExpectedTime(r.Prompt, &candidates[i])
	q.meanTime += (r.time - q.meanTime) / memory
	c.level.clock = max(c.level.clock, c.used)
	q.charge(c, r.time)
	r.Host.Send(now, candidates, i)
}

func (q *Queue) refuse(now time.Duration, r *Request) {
	retryAfter := min(max(r.class.expectedWait(now, r), time.Second), time.Minute)
	q.refused += (1 - q.refused) / refusalMemory
	q.Remove(r)
	r.Host.Refuse(now, &Refusal{retryAfter})
}

// Remove drops a waiting request whose client has left.
func (q *Queue) Remove(r *Request) {
	q.release(r)
	q.leave(r)
}

// Done ends a request that was sent, and that has used the given engine time. Dispatch must follow.
func (q *Queue) Done(r *Request, spent policy.Spent) {
	c := r.class
	c.spent.Own += (spent.Own - c.spent.Own) / memory
	c.spent.All += (spent.All - c.spent.All) / memory
	q.charge(c, spent.Own-r.time)
	q.leave(r)
}
