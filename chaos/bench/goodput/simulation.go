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

// share selects a part of the requests, from 0 to 1, evenly over their IDs.
type share float64

func (s share) has(id int) bool { return math.Mod(float64(id)*math.Phi, 1) < float64(s) }

// score is what the index reports of one engine, in tokens.
type score struct {
	reusable int32
	held     int32 // the full-attention prefix
	pooled   int32 // the pool's prefix
	partial  bool  // the response may omit any engine
}

// flight is the state of a request in one simulation.
type flight struct {
	arrival, firstToken time.Duration
	engine              int
	cached              int // tokens, in any tier
	pooled              int // tokens that its last admitted sample loads from the pool
	counted             bool
	scores              []score // between the index's response and the decision
	leases              []lease // by sample
	started, finished   int     // samples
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

// simulation plays a script on a fleet behind a router, in virtual time.
type simulation struct {
	*script
	fleet      []enginemodel.Hardware
	targets    Targets
	streamed   share
	hybrid     bool
	hostTokens int // see Workload.HostTokens
	hidesHits  bool
	hidesSlots bool
	failovers  bool
	pool       *cache // that all engines write to; may be nil
	router     router

	engines  []*engine
	flights  []flight
	upcoming arrivals
	scored   []int // requests that await their decision, in order
	spare    [][]score
	routed   int
	late     int
	outcome  outcome
}

// engine is the enginemodel.Host of one rank.
type engine struct {
	*enginemodel.Engine
	s     *simulation
	cache cache
	host  *cache // that no score shows; may be nil
	loads bool   // from the pool
}

// run starts load sessions a second. It stops early once more than giveUp of the requests are late.
func (s *simulation) run(load, giveUp float64) outcome {
	s.flights = make([]flight, len(s.requests))
	for _, h := range s.fleet {
		e := &engine{s: s, cache: newCache(s.segments, h.KVTokens, s.hybrid), loads: h.PoolLoad > 0}
		if s.hostTokens > 0 {
			e.host = new(newCache(s.segments, s.hostTokens, s.hybrid))
		}
		e.Engine = enginemodel.New(h, e)
		s.engines = append(s.engines, e)
	}
	counted := float64(len(s.requests) - len(s.requests)/warmupDivisor)
	start := func(session int) {
		if session < len(s.sessions) {
			heap.Push(&s.upcoming, arrival{seconds(s.sessions[session].at / load), s.sessions[session].first, session + 1})
		}
	}
	for start(0); float64(s.late) <= giveUp*counted; {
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
		now := min(first.Next(), query, decision)
		if now == enginemodel.Never {
			break
		}
		switch now {
		case first.Next():
			first.Advance(now)
		case decision:
			s.route(now)
		default:
			a := heap.Pop(&s.upcoming).(arrival)
			s.score(now, a.request)
			if a.nextSession > 0 {
				for _, id := range s.sessions[a.nextSession-1].forks {
					heap.Push(&s.upcoming, arrival{at: now + s.requests[id].think, request: id})
				}
				start(a.nextSession)
			}
		}
	}
	s.outcome.timely = 1 - float64(s.late)/counted
	slices.Sort(s.outcome.firstTokens)
	return s.outcome
}

// score reads the caches indexDelay before the request arrives, which models a lagging index.
func (s *simulation) score(now time.Duration, id int) {
	f := &s.flights[id]
	if n := len(s.spare); n > 0 {
		f.scores, s.spare = s.spare[n-1][:0], s.spare[:n-1]
	}
	pooled := s.inPool(&s.requests[id])
	partial := s.failovers && now%failoverEvery < failoverLasts
	failed := int(now/failoverEvery) % indexNodes
	for i, e := range s.engines {
		hit, blocks := e.cache.match(s.requests[id].path)
		if partial && i%indexNodes == failed {
			hit = 0
			blocks = 0
		}
		f.scores = append(f.scores, score{hit * blockTokens, blocks * blockTokens, pooled, partial})
	}
	f.arrival, s.scored = now+indexDelay, append(s.scored, id)
}

// inPool returns the leading tokens of a request that the pool holds.
func (s *simulation) inPool(r *request) int32 {
	if s.pool == nil {
		return 0
	}
	hit, _ := s.pool.match(r.path)
	return hit * blockTokens
}

func (s *simulation) route(now time.Duration) {
	id := s.scored[0]
	f, r := &s.flights[id], &s.requests[id]
	f.engine, f.counted = s.router.route(now, id, f.scores), s.routed >= len(s.requests)/warmupDivisor
	s.scored, s.spare, s.routed = s.scored[1:], append(s.spare, f.scores), s.routed+1
	f.leases = make([]lease, r.sequences())
	for sample := range f.leases {
		s.engines[f.engine].SubmitWithAdapter(now, id*maxSamples+sample, r.input, r.output, r.adapter)
	}
}

// sequence returns the request and the memory of an engine's ID.
func (s *simulation) sequence(id int) (*request, *flight, *lease) {
	f := &s.flights[id/maxSamples]
	return &s.requests[id/maxSamples], f, &f.leases[id%maxSamples]
}

func (e *engine) Admit(id int) (cached int, ok bool) {
	r, f, l := e.s.sequence(id)
	*l, ok = e.cache.admit(r.path, int32((r.input+r.output)/blockTokens+1))
	if !ok {
		return 0, false
	}
	cached = int(l.shared) * blockTokens
	loaded := 0
	if e.host != nil {
		loaded = max(int(e.host.writeThrough(r.path))*blockTokens-cached, 0)
	}
	if r.skipsCache {
		cached = 0
		loaded = 0
	}
	f.pooled = 0
	if e.loads && !r.skipsCache {
		f.pooled = max(int(e.s.inPool(r))-cached-loaded, 0)
	}
	cached += f.pooled
	if id%maxSamples == 0 {
		f.cached = cached + loaded
	}
	return cached + int(hostSaving*float64(loaded)), true
}

func (e *engine) Pooled(id int) int { return e.s.flights[id/maxSamples].pooled }

func (e *engine) Scheduled(id, tokens int) {
	r, _, l := e.s.sequence(id)
	e.cache.store(r.path, l, int32(min(tokens/blockTokens, len(r.blocks))))
}

func (e *engine) FirstToken(sequence int, now time.Duration) {
	s := e.s
	id := sequence / maxSamples
	f := &s.flights[id]
	f.started++
	if f.started > 1 {
		return
	}
	f.firstToken = now
	if s.pool != nil {
		s.pool.writeThrough(s.requests[id].path)
	}
	if s.streamed.has(id) {
		s.router.firstToken(now, id, f.engine)
	}
}

func (e *engine) Finished(sequence int, now time.Duration) {
	r, f, l := e.s.sequence(sequence)
	e.cache.release(r.path, *l)
	f.finished++
	if f.finished == r.sequences() {
		e.s.finish(now, sequence/maxSamples)
	}
}

func (s *simulation) finish(now time.Duration, id int) {
	f, r, h := &s.flights[id], &s.requests[id], &s.fleet[0]
	s.router.finish(now, id, f.engine, f.cached)
	if r.continued {
		heap.Push(&s.upcoming, arrival{at: now + s.requests[id+1].think, request: id + 1})
	}
	if !f.counted {
		return
	}
	s.outcome.prompt += r.input
	s.outcome.cached += f.cached
	wait, slack := f.firstToken-f.arrival, s.targets.FirstToken
	s.outcome.firstTokens = append(s.outcome.firstTokens, wait)
	if wait > slack+seconds(h.Prefill(0, r.input)) || now-f.firstToken > slack/2+seconds(s.targets.Pace*h.Decode(1, r.input)*float64(r.output)) {
		s.late++
	}
}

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
