package goodput

import (
	"math"
	"math/rand/v2"
	"time"
)

// Policy is a way to choose the engine.
type Policy string

// The policies. All but kvcluster's are formulas with default settings, not the programs themselves.
const (
	Kvcluster     Policy = "kvcluster"
	Exact         Policy = "kvcluster-exact"    // it tokenizes every request, at no cost
	NoPool        Policy = "kvcluster-no-pool"  // it gives no credit for a pool
	NoPulls       Policy = "kvcluster-no-pulls" // it names no source
	NoQueue       Policy = "kvcluster-no-queue" // it holds no request, and sends none again
	Previous      Policy = "kvcluster-0.3"
	LeastRequests Policy = "least-requests"
	Affinity      Policy = "session-affinity" // least requests for a first turn; it knows every session and never moves one
	SMG           Policy = "smg"
	LLMD          Policy = "llm-d"
	Dynamo        Policy = "dynamo"
	LMetric       Policy = "lmetric"

	SMGQueue    Policy = "smg-queue" // see rivalQueue
	LLMDQueue   Policy = "llm-d-queue"
	DynamoQueue Policy = "dynamo-queue"

	LLMDAgents   Policy = "llm-d-agents" // see agentLedger
	DynamoAgents Policy = "dynamo-agents"
)

// replicated reports whether the policy is simulated replica by replica. The others always run as
// one router that sees all load, which is the best that their replicas could do.
func (p Policy) replicated() bool {
	return p == Kvcluster || p == Exact || p == NoPool || p == NoPulls || p == NoQueue || p == Previous
}

// formula routes to the lowest of a published cost, and breaks ties at random. Every formula gets
// the index's full-attention prefixes, which flatters the routers that have no index.
type formula struct {
	policy   Policy
	requests []request
	token    float64 // seconds per prefilled token on the first engine
	ties     *rand.Rand
	serving  func() int

	ranks  []rankView
	served map[int]int // the engine of each request
	queued []int32     // by request: its uncached tokens until its first token
}

// rankView is what a router knows about an engine from its own requests.
type rankView struct {
	requests, queued float64
	users            []int32 // by segment: requests in flight
	active           int32   // distinct blocks of those requests
}

func newFormula(s *simulation, p Policy, ties *rand.Rand) *formula {
	f := &formula{policy: p, requests: s.requests, token: s.fleet[0].Token, ties: ties, queued: make([]int32, len(s.requests))}
	f.serving = s.serving
	f.served = map[int]int{}
	for range s.fleet {
		f.ranks = append(f.ranks, rankView{users: make([]int32, s.segments+1)})
	}
	return f
}

func (f *formula) route(_ time.Duration, id int, scores []score) int {
	scores = scores[:min(len(scores), f.serving())]
	r := &f.requests[id]
	cost, best, lowest, equal := f.cost(r, scores), 0, math.Inf(1), 0
	for i := range scores {
		switch c := cost(i); {
		case c < lowest:
			best, lowest, equal = i, c, 1
		case c == lowest:
			if equal++; f.ties.IntN(equal) == 0 {
				best = i
			}
		}
	}
	if f.policy == Affinity {
		best = f.keepSession(id, best)
	}
	v := &f.ranks[best]
	f.queued[id] = int32(r.input) - scores[best].held
	v.requests, v.queued, v.active = v.requests+1, v.queued+float64(f.queued[id]), v.activeWith(r)
	for _, s := range r.path {
		v.users[s.id]++
	}
	return best
}

// keepSession returns the engine of the request's session, or the given one if the session is new or its engine drained.
func (f *formula) keepSession(id, engine int) int {
	previous := id - f.requests[id].back
	if id > 0 && f.requests[id-1].continued {
		previous = id - 1
	}
	if home, ok := f.served[previous]; ok && home < f.serving() {
		engine = home
	}
	f.served[id] = engine
	return engine
}

func (f *formula) firstToken(_ time.Duration, id, engine int) {
	f.ranks[engine].queued -= float64(f.queued[id])
	f.queued[id] = 0
}

func (f *formula) finish(now time.Duration, id, engine, _ int) {
	f.firstToken(now, id, engine)
	v := &f.ranks[engine]
	v.requests--
	for _, s := range f.requests[id].path {
		if v.users[s.id]--; v.users[s.id] == 0 {
			v.active -= s.to - s.from
		}
	}
}

func (f *formula) abandon(now time.Duration, id, engine int) { f.finish(now, id, engine, 0) }

// activeWith returns the distinct blocks of the requests in flight and r.
func (v *rankView) activeWith(r *request) int32 {
	for _, s := range r.path {
		if v.users[s.id] == 0 {
			return v.active + int32(len(r.blocks)) - s.from
		}
	}
	return v.active
}

func (f *formula) cost(r *request, scores []score) func(engine int) float64 {
	input := float64(r.input)
	serving := f.ranks[:len(scores)]
	prefill := func(i int) float64 { return f.ranks[i].queued + input - float64(scores[i].held) }
	switch f.policy {
	case SMG, SMGQueue: // the best match above 30 % of the prompt, unless requests in flight differ by over 64 and 1.5 times
		low, high, longest := math.Inf(1), 0.0, int32(0)
		for i, v := range serving {
			low, high = min(low, v.requests), max(high, v.requests)
			longest = max(longest, scores[i].held)
		}
		sticky := float64(longest) > 0.3*input && (high-low <= 64 || high <= 1.5*low)
		return func(i int) float64 { return unless(sticky && scores[i].held < longest, f.ranks[i].requests) }
	case LLMD, LLMDQueue: // engines with 80 % of the prompt, unless their queue is 18 s longer; then the fewest uncached tokens
		holds := func(i int) bool { return float64(scores[i].held) >= 0.8*input }
		holders, others := math.Inf(1), math.Inf(1)
		for i, v := range serving {
			holders, others = min(holders, unless(!holds(i), v.queued)), min(others, unless(holds(i), v.queued))
		}
		sticky := holders-others <= 18/f.token
		return func(i int) float64 { return unless(sticky && !holds(i), prefill(i)) }
	case Dynamo, DynamoQueue: // uncached tokens with the queue, plus the distinct tokens of the requests in flight
		return func(i int) float64 { return prefill(i) + float64(f.ranks[i].activeWith(r)*blockTokens) }
	case LMetric: // uncached tokens with the queue, times the batch size
		return func(i int) float64 { return prefill(i) * (f.ranks[i].requests + 1) }
	}
	return func(i int) float64 { return f.ranks[i].requests }
}

// unless returns cost, or infinity for an excluded engine.
func unless(excluded bool, cost float64) float64 {
	if excluded {
		return math.Inf(1)
	}
	return cost
}
