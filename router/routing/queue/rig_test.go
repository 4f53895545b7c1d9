package queue

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

const step = 5 * time.Millisecond

// engine admits requests in order of arrival, and computes one prompt at a time.
type engine struct {
	slots       int
	token, pass time.Duration
	latency     time.Duration // before each first token, which delays no other request
	down        bool
	noGauge     bool
	blindGauge  bool          // it shows no request
	gaugeFrom   time.Duration // earlier readings get no response
	gaugeLag    time.Duration // it shows a request only this long after its arrival

	waiting, running []*job
	busyUntil        time.Duration
}

// job is a request and its Host.
type job struct {
	Request
	router  *router
	output  int
	cached  map[int]int // by engine
	held    int32       // on every engine, in any tier
	allowed []int       // the engines that may take the request; nil = all
	then    func()      // runs when the request has ended

	engines              []int // of the last candidates
	engine               int
	booking              policy.Booking
	sentAt               time.Duration
	firstToken, finishes time.Duration
	started, ended       bool
	refusal              *Refusal
}

type router struct {
	*Queue
	rig      *rig
	balancer policy.LoadBalancer
	loads    []policy.Load
}

// rig runs routers and engines in virtual time. A router learns of the others' load one step late.
type rig struct {
	now        time.Duration
	engines    []*engine
	routers    []*router
	jobs       []*job
	random     *rand.Rand
	unstreamed string                   // the tenant whose responses show no first token
	download   map[string]time.Duration // like engine.latency, by tenant
	eachStep   func()
	apart      bool // the routers do not know of each other
}

func newRig(routers, engines int, model engine) *rig {
	g := &rig{random: rand.New(rand.NewPCG(1, 2)), unstreamed: "none", eachStep: func() {}}
	for range engines {
		g.engines = append(g.engines, new(model))
	}
	for range routers {
		r := &router{rig: g, loads: make([]policy.Load, engines)}
		r.Queue = New(&r.balancer, Config{Ranks: r.ranks, Peers: r.busyPeers})
		g.routers = append(g.routers, r)
	}
	return g
}

func (r *router) busyPeers() (n int) {
	for _, peer := range r.rig.routers {
		for i := 0; peer != r && !r.rig.apart && i < len(peer.loads); i++ {
			if peer.loads[i].Work().Requests > 0 {
				n++
				break
			}
		}
	}
	return n
}

func (r *router) ranks() (loads []*policy.Load) {
	for i, e := range r.rig.engines {
		if !e.down {
			loads = append(loads, &r.loads[i])
		}
	}
	return loads
}

func (g *rig) newJob(terms Terms, input, output int) *job {
	j := &job{router: g.routers[g.random.IntN(len(g.routers))], output: output, then: func() {}}
	j.Request = Request{Terms: terms, Prompt: &policy.Prompt{Tokens: input, Streamed: terms.Tenant != g.unstreamed}, Arrival: g.now, Bytes: 4 * input, Host: j}
	g.jobs = append(g.jobs, j)
	return j
}

func (j *job) add() *job {
	j.router.Add(j.router.rig.now, &j.Request)
	return j
}

func (g *rig) add(terms Terms, input, output int) *job { return g.newJob(terms, input, output).add() }

// clients keeps a number of requests open. Their outputs vary around the given length.
func (g *rig) clients(n int, terms Terms, input, output int) {
	for range n {
		j := g.newJob(terms, input, output/2+g.random.IntN(output+1))
		j.then = func() { g.clients(1, terms, input, output) }
		j.add()
	}
}

// clients is rig.clients for clients that know only this router.
func (r *router) clients(n int, terms Terms, input, output int) {
	for range n {
		j := r.rig.newJob(terms, input, output/2+r.rig.random.IntN(output+1))
		j.router = r
		j.then = func() { r.clients(1, terms, input, output) }
		j.add()
	}
}

// Candidates implements Host. Like a router, it lists engines that are down only if there is no other.
func (j *job) Candidates(time.Duration) (candidates []policy.Candidate) {
	j.engines = nil
	for _, down := range []bool{false, true} {
		for i, e := range j.router.rig.engines {
			if e.down == down && (j.allowed == nil || slices.Contains(j.allowed, i)) {
				j.engines = append(j.engines, i)
				candidates = append(candidates, policy.Candidate{Load: &j.router.loads[i], ID: policy.RankID("e", uint32(i)), Cached: j.cached[i], Held: j.held})
			}
		}
		if candidates != nil {
			break
		}
	}
	return candidates
}

// Send implements Host.
func (j *job) Send(now time.Duration, candidates []policy.Candidate, i int) {
	j.booking = j.router.balancer.Assign(now, j.Prompt, candidates, i)
	j.engine = j.engines[i]
	j.sentAt = now
	e := j.router.rig.engines[j.engine]
	e.waiting = append(e.waiting, j)
}

// Refuse implements Host.
func (j *job) Refuse(_ time.Duration, why *Refusal) {
	j.refusal = why
	j.ended = true
}

func (j *job) waits() bool { return j.state == inLine || j.state == parked }

// abort ends a request that was sent, before its engine has finished it.
func (j *job) abort() {
	e := j.router.rig.engines[j.engine]
	is := func(other *job) bool { return other == j }
	e.waiting = slices.DeleteFunc(e.waiting, is)
	e.running = slices.DeleteFunc(e.running, is)
	j.started = false
	j.router.balancer.Refund(j.booking)
	j.router.Done(&j.Request, policy.Spent{})
}

func (g *rig) run(duration time.Duration) {
	for end := g.now + duration; g.now < end; {
		g.now += step
		g.share()
		for _, e := range g.engines {
			g.advance(e)
		}
		for _, r := range g.routers {
			r.readGauges()
			if r.Next() <= g.now {
				r.Dispatch(g.now)
			}
		}
		g.eachStep()
	}
}

func (r *router) readGauges() {
	now := r.rig.now
	for i, e := range r.rig.engines {
		if k := &r.loads[i]; now%(100*step) == 0 && k.WantsGauge(now) {
			switch {
			case e.noGauge:
				k.GaugeFailed()
			case e.blindGauge:
				r.balancer.Gauge(now, k, 0, 0)
			case now >= e.gaugeFrom:
				r.balancer.Gauge(now, k, e.shown(e.running, now), e.shown(e.waiting, now))
			}
		}
	}
}

func (e *engine) shown(jobs []*job, now time.Duration) (n int) {
	for _, j := range jobs {
		if now-j.sentAt >= e.gaugeLag {
			n++
		}
	}
	return n
}

func (g *rig) share() {
	for _, to := range g.routers {
		for i := 0; !g.apart && i < len(g.engines); i++ {
			var peers policy.Work
			for _, from := range g.routers {
				if from != to {
					peers = peers.Plus(from.loads[i].Work())
				}
			}
			if peers != to.loads[i].Total().Minus(to.loads[i].Work()) {
				to.balancer.SetPeers(g.now, &to.loads[i], peers)
			}
		}
	}
}

func (g *rig) advance(e *engine) {
	for !e.down && len(e.waiting) > 0 && len(e.running) < e.slots {
		j := e.waiting[0]
		e.waiting = e.waiting[1:]
		e.running = append(e.running, j)
		e.busyUntil = max(e.busyUntil, g.now) + e.token*time.Duration(j.Prompt.Tokens-j.cached[j.engine])
		j.firstToken = e.busyUntil + e.pass + e.latency + g.download[j.Tenant]
		j.finishes = j.firstToken + e.pass*time.Duration(j.output-1)
	}
	for i := 0; i < len(e.running); i++ {
		j := e.running[i]
		r := j.router
		if !j.started && j.firstToken <= g.now {
			j.started = true
			r.balancer.FirstToken(g.now, &j.booking)
			r.Dispatch(g.now)
		}
		if j.finishes <= g.now {
			e.running = slices.Delete(e.running, i, i+1)
			i--
			j.ended = true
			used := r.balancer.EngineTime(&j.booking, j.output)
			r.balancer.Complete(g.now, j.booking, j.output)
			r.Done(&j.Request, used)
			r.Dispatch(g.now)
			j.then()
		}
	}
}

// finished returns a tenant's requests that have completed since a time.
func (g *rig) finished(tenant string, since time.Duration) (jobs []*job) {
	for _, j := range g.jobs {
		if j.Tenant == tenant && j.ended && j.refusal == nil && j.finishes >= since {
			jobs = append(jobs, j)
		}
	}
	return jobs
}

// slotTime returns the seconds for which the requests have held slots, without their prefills.
func slotTime(jobs []*job) (sum float64) {
	for _, j := range jobs {
		sum += (j.finishes - j.firstToken).Seconds()
	}
	return sum
}
