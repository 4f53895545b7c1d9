package goodput

import (
	"math/rand/v2"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

// peerDelay is how long a replica's load takes to reach the others: one batch and the network.
const peerDelay = 2 * time.Millisecond

// replicas runs package policy behind a load balancer that picks replicas at random. As in the
// routing core, a replica reads its peers' updates just before its own events.
type replicas struct {
	s         *simulation
	requests  []request
	streams   func(id int) bool
	previous  bool // decide by the cost function of version 0.3
	usesPool  bool
	pulls     bool
	balancer  *rand.Rand
	hidesHits bool
	adapters  []policy.AdapterSet   // by engine, as the bookings of all replicas suggest
	slots     []policy.AdapterSlots // for adapters, as each engine states them

	all        []replica
	tickets    []ticket // by request
	updates    []update // in order of time
	candidates []policy.Candidate
	holdings   policy.Holdings
}

type replica struct {
	policy.LoadBalancer
	memory *conversations // nil if every request is tokenized
	loads  []policy.Load
	peers  []policy.Work // by engine
	read   int           // updates
	recent []float64     // by engine, for the cost function of version 0.3

	partners   [][]policy.Partner // by engine
	introduced int                // the first engines whose pairs are connected
}

// ticket is a replica's record of a request.
type ticket struct {
	id      int
	replica *replica
	prompt  *policy.Prompt
	scores  []score // as the replica assumes them
	booking policy.Booking
}

type update struct {
	due    time.Duration
	from   *replica
	engine int
	change policy.Work
}

func newReplicas(s *simulation, n int, p Policy, balancer *rand.Rand) *replicas {
	engines := len(s.fleet)
	r := &replicas{
		requests: s.requests, streams: s.streams, previous: p == Previous, balancer: balancer,
		tickets: make([]ticket, len(s.requests)), candidates: make([]policy.Candidate, engines),
	}
	r.s = s
	r.pulls = s.pulls && p != NoPulls && p != Previous
	r.hidesHits = s.hidesHits
	r.usesPool = s.pool != nil && p != NoPool && p != Previous
	for _, h := range s.fleet {
		r.slots = append(r.slots, policy.AdapterSlots{Total: h.AdapterSlots})
	}
	if s.hidesSlots {
		clear(r.slots)
	}
	r.adapters = make([]policy.AdapterSet, engines)
	served := newServed()
	for i := range n {
		r.all = append(r.all, replica{loads: make([]policy.Load, engines), peers: make([]policy.Work, engines), recent: make([]float64, engines)})
		for engine := range engines {
			r.all[i].loads[engine].SetPool(true)
			if r.pulls {
				r.all[i].partners = append(r.all[i].partners, r.all[i].newPartners(engine))
			}
		}
		if p != Exact && p != Previous {
			r.all[i].memory = newConversations(s.requests, served)
		}
	}
	return r
}

// receive applies the updates that have arrived. Like the real stream, it shows only each rank's latest totals.
func (r *replicas) receive(now time.Duration, to *replica) {
	from := to.read
	for ; to.read < len(r.updates) && r.updates[to.read].due <= now; to.read++ {
		if u := &r.updates[to.read]; u.from != to {
			to.peers[u.engine] = to.peers[u.engine].Plus(u.change)
		}
	}
	for _, u := range r.updates[from:to.read] {
		if u.from != to {
			to.SetPeers(now, &to.loads[u.engine], to.peers[u.engine])
		}
	}
}

// change runs f, and publishes its effect on an engine's load.
func (r *replicas) change(now time.Duration, at *replica, engine int, f func()) {
	before := at.loads[engine].Work()
	if f(); len(r.all) > 1 {
		r.updates = append(r.updates, update{now + peerDelay, at, engine, at.loads[engine].Work().Minus(before)})
	}
}

func (r *replicas) route(now time.Duration, id int, scores []score) int {
	t := r.accept(now, id, scores)
	candidates := r.list(now, t)
	engine, start := 0, t.replica.Discount(now, t.prompt, candidates)
	if r.previous {
		engine = t.replica.choosePrevious(t.prompt.Tokens, candidates, start)
	} else {
		engine = t.replica.Cheapest(now, t.prompt, candidates, start)
	}
	r.book(now, t, candidates, engine)
	return engine
}

// accept gives a request to a replica, which describes the prompt. The ticket keeps scores.
func (r *replicas) accept(now time.Duration, id int, scores []score) *ticket {
	at := &r.all[r.balancer.IntN(len(r.all))]
	request := &r.requests[id]
	blocks := request.blocks
	r.receive(now, at)
	p := policy.NewHashedPrompt(r.requests[id].input, blocks, func(depth, n int) uint64 {
		switch {
		case n <= 0:
			return 0
		case depth < len(blocks):
			return blocks[depth]
		}
		return uint64(id) + 1 // traces do not record a prompt's last tokens, so each has its own
	})
	if at.memory != nil && at.memory.score(id, scores) {
		p = &policy.Prompt{Tokens: p.Tokens, Unscored: true}
	} else if at.memory != nil {
		p.Previous = at.memory.previous(id)
		if scores[0].partial {
			p.Previous.Evidence = policy.Marked
		}
	}
	p.Streamed = r.streams(id)
	p.Samples = request.samples
	p.SkipsCache = request.skipsCache
	p.Adapter = uint64(request.adapter)
	r.tickets[id] = ticket{id: id, replica: at, prompt: p, scores: scores}
	return &r.tickets[id]
}

// list returns a request's candidates, until the next call.
func (r *replicas) list(now time.Duration, t *ticket) []policy.Candidate {
	engines := r.s.serving()
	at := t.replica
	p := t.prompt
	scores := t.scores[:engines]
	r.candidates = r.candidates[:engines]
	for i, s := range scores {
		c := &r.candidates[i]
		*c = policy.Candidate{Load: &at.loads[i], Cached: int(s.reusable), Held: max(s.reusable, s.host), ID: rankID(i)}
		if s.host > s.reusable {
			c.Cached = s.value(0)
		}
		if s.held > max(s.reusable, s.host) && !r.previous {
			c.Junction = s.held
		}
	}
	policy.AssumePrevious(p, r.candidates)
	for i := 0; p.Adapter != 0 && i < len(r.candidates); i++ {
		c := &r.candidates[i]
		c.Adapter = r.adapters[i].State(p.Adapter, r.slots[i], c.Cached > 0)
	}
	if r.usesPool && !p.SkipsCache {
		policy.CreditPool(p, r.candidates, func(i int) int {
			return scores[i].value(scores[i].pooled)
		})
	}
	if r.pulls {
		r.creditPeers(now, t)
	}
	return r.candidates
}

// value returns the credit for what an engine holds, together with a prefix in its pool.
func (s score) value(pooled int32) int {
	together := uint64(max(s.reusable, s.host, pooled))
	return int(fleet.Value(api.Tiers{GPU: uint64(s.reusable), CPU: together, Disk: together}))
}

func (r *replicas) book(now time.Duration, t *ticket, candidates []policy.Candidate, engine int) {
	p := t.prompt
	r.change(now, t.replica, engine, func() { t.booking = t.replica.Assign(now, p, candidates, engine) })
	if r.pulls {
		r.nameSource(now, t, &candidates[engine], engine)
	}
	if s := t.scores[engine]; r.usesPool && !p.SkipsCache && t.booking.Pull == nil {
		t.booking.ExpectRemote(p, int(max(s.reusable, s.host)), int(s.pooled), !s.partial)
	}
	if p.Adapter != 0 {
		r.adapters[engine].Begin(p.Adapter)
	}
}

func rankID(engine int) uint64 { return uint64(engine) + 1 }

// output prepares a request's replica for a part of its response.
func (r *replicas) output(now time.Duration, id, engine int) *ticket {
	t := &r.tickets[id]
	r.receive(now, t.replica)
	if t.replica.memory != nil {
		t.replica.memory.output(id, engine)
	}
	return t
}

func (r *replicas) firstToken(now time.Duration, id, engine int) {
	t := r.output(now, id, engine)
	r.change(now, t.replica, engine, func() { t.replica.FirstToken(now, &t.booking) })
}

func (r *replicas) finish(now time.Duration, id, engine, cached int) {
	t := r.output(now, id, engine)
	request := &r.requests[id]
	if key := uint64(request.adapter); key != 0 {
		r.adapters[engine].Use(key)
		r.adapters[engine].End(key)
	}
	if !r.hidesHits {
		t.booking.Reported(cached)
	}
	if pull := t.booking.Pull; pull != nil && !r.hidesHits {
		pull.Report(now, cached-pull.From)
	}
	r.change(now, t.replica, engine, func() { t.replica.Complete(now, t.booking, request.output*request.sequences()) })
}

func (r *replicas) abandon(now time.Duration, id, engine int) {
	t := &r.tickets[id]
	r.receive(now, t.replica)
	r.change(now, t.replica, engine, func() { t.replica.Refund(t.booking) })
}

// choosePrevious is the decision of version 0.3, whose cost is in tokens and has fixed weights.
func (r *replica) choosePrevious(tokens int, candidates []policy.Candidate, start uint64) int {
	best, lowest, n := -1, 0.0, len(candidates)
	for offset := range n {
		i := (int(start%uint64(n)) + offset) % n
		c := candidates[i]
		w := c.Load.Total()
		r.recent[i] *= 1 - 1/float64(16*n)
		cost := float64(max(tokens-c.Cached, 0)) + float64(max(w.Queued-int(c.Awaited), 0))*3/8 + float64(w.Tokens)/16 + 256*float64(w.Requests) + r.recent[i]/32
		if best < 0 || cost < lowest {
			best, lowest = i, cost
		}
	}
	r.recent[best] += float64(max(tokens-candidates[best].Cached, 0) + 1)
	return best
}
