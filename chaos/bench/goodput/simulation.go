package goodput

import (
	"container/heap"
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

const (
	// indexDelay is the age of the scores at a decision: the engine's batching of events, ingest and the query.
	indexDelay = 50 * time.Millisecond
	// warmupDivisor makes the first fifth of the requests warm the caches without being counted.
	warmupDivisor = 5
	// hostSaving is the share of its tokens whose prefill a hit in host memory saves. The rest pays for loading it.
	hostSaving = 0.8
	// An engine runs each sample as a request of its own, with the ID request × maxSamples + sample.
	maxSamples = 8
	// With Workload.Failovers, responses are partial for failoverLasts in each failoverEvery. They
	// then omit the engines of one of indexNodes.
	failoverEvery = 30 * time.Second
	failoverLasts = 5 * time.Second
	indexNodes    = 3
)

// Targets says when a request is timely. Both limits refer to the fleet's first engine when idle.
type Targets struct {
	// FirstToken is allowed beyond the prefill of the whole prompt. The later tokens get half of it.
	FirstToken time.Duration
	// Pace is how many times longer the later tokens may take on average.
	Pace float64
}

// statedTargets says which of its Targets a request tells its router. The zero value is none.
type statedTargets string

const (
	firstTokenStated statedTargets = "first token"
	paceStated       statedTargets = "first token and pace"
)

// share selects a part of the requests, from 0 to 1, evenly over their IDs.
type share float64

func (s share) has(id int) bool { return math.Mod(float64(id)*math.Phi, 1) < float64(s) }

// score is what the index reports of one engine, in tokens.
type score struct {
	reusable int32
	held     int32 // the full-attention prefix
	pooled   int32 // the pool's prefix
	host     int32 // the prefix in a host tier that publishes events
	unlisted bool  // the engine takes no requests
	partial  bool  // the response may omit any engine
}

// stage is how far a request has come.
type stage uint8

const (
	unsent stage = iota // by its client
	held                // by the router
	sent                // to an engine
	answered
	failed
)

// group is clients that behave alike. The sessions of the first group arrive as a Poisson process. Each further group is
// a closed loop: a client begins its next session when its last one ends.
type group struct {
	clients      int
	begins, ramp time.Duration // the clients start evenly over the ramp
	tenant       int
	weight       float64 // of the tenant; 0 = the default
	flex         bool
	unstreamed   bool
}

// flight is the state of a request in one simulation.
type flight struct {
	stage                      stage
	arrival, firstToken, ended time.Duration
	engine                     int
	running                    int     // requests on its engine at its first token
	cached                     int     // tokens, in any tier
	pooled                     int     // tokens that its last admitted sample loads from the pool
	pullTime                   float64 // seconds that the same sample waits for a pull
	source                     *engine // that the router has named; may be nil
	counted                    bool
	scores                     []score // between the index's response and the decision
	leases                     []lease // by sample
	started, finished          int     // samples
}

// outcome summarizes the counted requests of a simulation.
type outcome struct {
	timely         float64         // their share
	firstTokens    []time.Duration // sorted
	prompt, cached int             // tokens
}

func (o outcome) firstToken(percentile int) float64 {
	return o.firstTokens[(len(o.firstTokens)-1)*percentile/100].Seconds()
}

// router sees what a real one does: delayed scores, and the first token (of a stream) and the end
// of its requests, with their usage.
type router interface {
	route(now time.Duration, id int, scores []score) (engine int)
	firstToken(now time.Duration, id, engine int)
	finish(now time.Duration, id, engine, cached int)
	// abandon ends a request whose engine has died.
	abandon(now time.Duration, id, engine int)
}

// holder holds the requests of a router, until it calls the simulation's dispatch or refuse.
type holder interface {
	// hold takes a request that has arrived. It must not keep scores.
	hold(now time.Duration, id int, scores []score)
	// release follows every event. It returns the time of its next timer, or enginemodel.Never.
	release(now time.Duration) (wake time.Duration)
}

// simulation plays a script on a fleet behind a router, in virtual time.
type simulation struct {
	*script
	fleet      []enginemodel.Hardware
	targets    Targets
	streamed   share
	hybrid     bool
	hostTokens int // see Workload.HostTokens
	pulls      bool
	resize     Resize
	hidesHits  bool
	hidesSlots bool
	failovers  bool
	pool       *cache  // that all engines write to; may be nil
	groups     []group // by request.group; may be empty without closed loops
	stated     statedTargets
	router     router
	queue      holder // nil if the router holds no request

	load     float64
	wake     time.Duration // the queue's next timer
	taken    []int         // by group: the sessions that its closed loop has begun
	engines  []*engine
	flights  []flight
	upcoming arrivals
	scored   []int // requests that await their decision, in order
	spare    [][]score
	begun    int // sessions of the Poisson process
	arrived  int
	late     int
	outcome  outcome
}

// run starts load sessions a second, and the groups' closed loops. It stops early once more than giveUp of the
// requests are late.
func (s *simulation) run(load, giveUp float64) outcome {
	s.begin(load)
	if s.resize == (Resize{}) {
		s.outcome.timely = s.runToEnd(giveUp)
	} else {
		s.outcome.timely = s.runResize()
	}
	slices.Sort(s.outcome.firstTokens)
	return s.outcome
}

// runToEnd plays a begun simulation, and returns the share of timely requests.
func (s *simulation) runToEnd(giveUp float64) float64 {
	counted := float64(len(s.requests) - len(s.requests)/warmupDivisor)
	for float64(s.late) <= giveUp*counted && s.step(enginemodel.Never) {
	}
	return 1 - float64(s.late+s.unanswered(giveUp*counted))/counted
}

// unanswered returns the counted requests that a router has never released, unless more than tolerated were late.
func (s *simulation) unanswered(tolerated float64) (n int) {
	if float64(s.late) > tolerated {
		return 0
	}
	for _, f := range s.flights {
		if f.counted && f.stage == held {
			n++
		}
	}
	return n
}

// begin starts the engines, and schedules the first arrivals.
func (s *simulation) begin(load float64) {
	s.load = load
	s.wake = enginemodel.Never
	s.flights = make([]flight, len(s.requests))
	for _, h := range s.fleet {
		e := &engine{s: s, cache: newCache(s.segments, h.KVTokens, s.hybrid), loads: h.PoolLoad > 0, token: h.Token}
		if s.hostTokens > 0 {
			e.host = new(newCache(s.segments, s.hostTokens, s.hybrid))
		}
		e.Engine = enginemodel.New(h, e)
		s.engines = append(s.engines, e)
	}
	s.startSession(0)
	s.taken = make([]int, len(s.groups))
	for i, g := range s.groups {
		for client := range g.clients {
			s.startLoop(g.begins+g.ramp*time.Duration(client)/time.Duration(g.clients), i)
		}
	}
}

// startSession schedules a session of the Poisson process.
func (s *simulation) startSession(session int) {
	if session < len(s.sessions) {
		heap.Push(&s.upcoming, arrival{seconds(s.sessions[session].at / s.load), s.sessions[session].first, session + 1})
	}
}

// startLoop schedules the next session of a closed loop, if its script has one left.
func (s *simulation) startLoop(at time.Duration, group int) {
	if s.taken[group] < len(s.loops[group]) {
		heap.Push(&s.upcoming, arrival{at: at, request: s.loops[group][s.taken[group]]})
	}
	s.taken[group]++
}

// runUntil plays all events before a time.
func (s *simulation) runUntil(end time.Duration) {
	for s.step(end) {
	}
}

// step plays the next event, and reports false if there is none before end.
func (s *simulation) step(end time.Duration) bool {
	first, query, decision := s.engines[0], enginemodel.Never, enginemodel.Never
	for _, e := range s.engines {
		if e.Next() < first.Next() {
			first = e
		}
	}
	if len(s.upcoming) > 0 {
		query = s.upcoming[0].at
	}
	if len(s.scored) > 0 {
		decision = s.flights[s.scored[0]].arrival
	}
	now := min(first.Next(), query, decision, s.wake)
	if now >= end {
		return false
	}
	switch now {
	case first.Next():
		first.Advance(now)
	case decision:
		s.arrive(now)
	case query:
		a := heap.Pop(&s.upcoming).(arrival)
		s.score(now, a.request)
		if a.nextSession > 0 {
			for _, id := range s.sessions[a.nextSession-1].forks {
				heap.Push(&s.upcoming, arrival{at: now + s.requests[id].think, request: id})
			}
			s.begun = a.nextSession
			s.startSession(a.nextSession)
		}
	}
	if s.queue != nil {
		s.wake = s.queue.release(now)
	}
	return true
}

// score reads the caches indexDelay before the request arrives, which models a lagging index.
func (s *simulation) score(now time.Duration, id int) {
	f := &s.flights[id]
	if n := len(s.spare); n > 0 {
		f.scores, s.spare = s.spare[n-1], s.spare[:n-1]
	}
	f.scores = s.appendScores(f.scores[:0], now, id)
	f.arrival = now + indexDelay
	s.scored = append(s.scored, id)
}

// appendScores appends what each engine holds of a request now.
func (s *simulation) appendScores(scores []score, now time.Duration, id int) []score {
	pooled := s.inPool(&s.requests[id])
	partial := s.failovers && now%failoverEvery < failoverLasts
	failedNode := int(now/failoverEvery) % indexNodes
	serving := s.serving()
	for i, e := range s.engines {
		hit, blocks := e.cache.match(s.requests[id].path)
		host := e.inHost(&s.requests[id])
		if partial && i%indexNodes == failedNode {
			hit = 0
			blocks = 0
			host = 0
		}
		scores = append(scores, score{hit * blockTokens, blocks * blockTokens, pooled, host, i >= serving, partial})
	}
	return scores
}

// inPool returns the leading tokens of a request that the pool holds.
func (s *simulation) inPool(r *request) int32 {
	if s.pool == nil {
		return 0
	}
	hit, _ := s.pool.match(r.path)
	return hit * blockTokens
}

// arrive gives the next scored request to the router.
func (s *simulation) arrive(now time.Duration) {
	id := s.scored[0]
	s.scored = s.scored[1:]
	f := &s.flights[id]
	f.counted = s.counts(now)
	s.arrived++
	s.offer(now, id, f.scores[:len(s.engines)]) // engines may have died since the query
	s.spare = append(s.spare, f.scores)
}

func (s *simulation) offer(now time.Duration, id int, scores []score) {
	s.flights[id].stage = held
	if s.queue == nil {
		s.dispatch(now, id, s.router.route(now, id, scores))
		return
	}
	s.queue.hold(now, id, scores)
}

// dispatch sends a held request to an engine.
func (s *simulation) dispatch(now time.Duration, id, engine int) {
	f, r := &s.flights[id], &s.requests[id]
	f.stage = sent
	f.engine = engine
	f.leases = make([]lease, r.sequences())
	for sample := range f.leases {
		s.engines[engine].SubmitWithAdapter(now, id*maxSamples+sample, r.input, r.output, r.adapter)
	}
}

// refuse gives a request a 429. The client of a closed loop then sends the request again, and any other gives it up.
func (s *simulation) refuse(now time.Duration, id int, retryAfter time.Duration) {
	if s.requests[id].group == 0 {
		s.fail(now+retryAfter, id)
		return
	}
	heap.Push(&s.upcoming, arrival{at: now + retryAfter, request: id})
}

// fail ends a request with an error. Its client goes on as after a response.
func (s *simulation) fail(now time.Duration, id int) {
	s.end(now, id, failed)
	if s.flights[id].counted {
		s.late++
	}
}

// end schedules the client's next request.
func (s *simulation) end(now time.Duration, id int, last stage) {
	s.flights[id].stage = last
	s.flights[id].ended = now
	switch r := &s.requests[id]; {
	case r.continued:
		heap.Push(&s.upcoming, arrival{at: now + s.requests[id+1].think, request: id + 1})
	case r.group > 0:
		s.startLoop(now, r.group)
	}
}

func (s *simulation) finish(now time.Duration, id int) {
	f, r := &s.flights[id], &s.requests[id]
	s.router.finish(now, id, f.engine, f.cached)
	s.end(now, id, answered)
	if !f.counted {
		return
	}
	s.outcome.prompt += r.input
	s.outcome.cached += f.cached
	wait := f.firstToken - f.arrival
	s.outcome.firstTokens = append(s.outcome.firstTokens, wait)
	if wait > s.firstTokenTarget(id) || now-f.firstToken > s.outputTarget(id) {
		s.late++
	}
}

// firstTokenTarget is the longest timely wait for a request's first token.
func (s *simulation) firstTokenTarget(id int) time.Duration {
	return s.targets.FirstToken + seconds(s.fleet[0].Prefill(0, s.requests[id].input))
}

// outputTarget is the longest timely duration from a request's first token to its last.
func (s *simulation) outputTarget(id int) time.Duration {
	r := &s.requests[id]
	return s.targets.FirstToken/2 + seconds(s.targets.Pace*s.fleet[0].Decode(1, r.input)*float64(r.output))
}

// groupOf returns the clients to which a request belongs.
func (s *simulation) groupOf(id int) group {
	if len(s.groups) == 0 {
		return group{}
	}
	return s.groups[s.requests[id].group]
}

// streams reports whether the router sees a request's first token.
func (s *simulation) streams(id int) bool { return s.streamed.has(id) && !s.groupOf(id).unstreamed }

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

type arrival struct {
	at          time.Duration
	request     int
	nextSession int // to schedule after a session's first request; otherwise 0
}

// arrivals is a heap by time.
type arrivals []arrival

func (a arrivals) Len() int           { return len(a) }
func (a arrivals) Less(i, j int) bool { return a[i].at < a[j].at }
func (a arrivals) Swap(i, j int)      { a[i], a[j] = a[j], a[i] }
func (a *arrivals) Push(x any)        { *a = append(*a, x.(arrival)) }
func (a *arrivals) Pop() any {
	last := (*a)[len(*a)-1]
	*a = (*a)[:len(*a)-1]
	return last
}
