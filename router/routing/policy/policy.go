// Package policy chooses the engine rank for a request from cache overlap, load and speed. It does no I/O, reads no
// clock and takes no locks, so the goodput model runs the same code as a router. The caller serializes all calls on a
// LoadBalancer.
//
// # Terms
//
// A candidate is a rank that may serve the request. An engine first computes the uncached part of the prompt (the
// prefill), and then generates one token for each running sequence in every forward pass. A request that asks for
// several answers has one sequence, or sample, for each. A candidate is charged for the prompt tokens that it would
// have to compute.
//
// # Cost
//
// The cheapest candidate wins (LoadBalancer.Cheapest). The cost is a weighted delay in seconds: the delay that the request
// suffers on the rank, plus the delay that it causes to the rank's n requests in flight.
//
//	waitWeight × (the prefills ahead + the wait for a request slot, an adapter slot or a remote prefix)
//	+ (the request's prefill + the loading of its adapter) × (prefillWeight + stallWeight × n)
//	- the prefill up to a checkpoint that the request creates × prefillWeight × junctionShare
//	+ output tokens × (a pass for each sample + n × the time that the samples add to a pass)
//	+ a weight that grows with the fleet's load × the rank's recent work
//
// Each sample takes a request slot and lengthens a pass, but n counts a request only once. Otherwise long prompts
// would avoid the ranks with many samples, and stall each other on the remaining ranks.
//
// While requests mostly find their rank idle, the prefills ahead weigh more, up to prefillWeight.
//
// The last term spreads new conversations while the fleet is idle. In a busy fleet, it predicts the load of the
// conversations' next turns. Only this term leaves out the work of other routers, so that routers which decide at the
// same moment prefer different candidates.
//
// The ranks' speeds (speed.go), their request slots (slots.go) and the output length are learned from responses. They
// also tell whether a rank has room for a request (room.go).
//
// # Discounts
//
// A candidate is not charged, or not in full, for:
//
//   - the tokens that the index reports for it;
//   - the tokens of requests that were just routed to it (credit.go);
//   - the previous turn of a conversation that it served (previous.go);
//   - the tokens that it can load from its pool (remote.go), or pull from another rank (peer.go);
//   - a popular prefix that too few candidates hold (popularity.go);
//   - the loading of a popular adapter (adapter.go).
//
// A request without scores goes to its conversation's Home, if the conversation has one (affinity.go).
package policy

import (
	"math"
	"time"
)

// The weights were tuned on seeds 101 to 103 of `kvcluster bench goodput`.
const (
	// waitWeight is the cost of a second before the first token, relative to a second that is spread over the
	// later tokens.
	waitWeight = 5
	// prefillWeight is the cost of a second of the request's own prefill. The weight exceeds waitWeight because a
	// prefill also uses capacity and displaces cached blocks.
	prefillWeight = 18
	// stallWeight is the cost of a second of prefill to each request in flight. The weight is below 1 because some
	// of those requests end before the prefill runs.
	stallWeight = 0.75
	// The weight of a rank's recent work is idleRecentWeight in an idle fleet. It rises by up to busyRecentWeight,
	// which it reaches when requests find busyBatch others on their rank. A high weight in an idle fleet would
	// send too much to slow ranks.
	idleRecentWeight = 0.1
	busyRecentWeight = 2.5
	busyBatch        = 12
	// recentWindow is the decay constant of recent work, in requests per candidate.
	recentWindow = 16
	// In an idle fleet, each request adds requestShare of a mean prefill to its rank's recent work. If only tokens
	// counted, one rank could collect any number of short prompts.
	requestShare = 0.5
	// minTokenShare is the least cost of a prompt token, as a share of a pass. On an engine whose response times
	// do not depend on the prompt, the learned cost would approach 0, and the policy would stop caring about cache
	// reuse and balance.
	minTokenShare = 1.0 / 500
)

// Candidate is an engine rank that can serve a request.
type Candidate struct {
	Load    *Load
	Cached  int    // leading prompt tokens that the candidate is not charged for
	ID      uint64 // see RankID
	Awaited int32  // the part of Cached that requests in flight have yet to compute; set by Discount
	// Junction is the length of a hybrid model's cached full-attention prefix, if that is longer than the prefix
	// that the rank can reuse; otherwise 0. See junctionShare.
	Junction int32
	Held     int32        // the tokens that the index reports in any tier; Cached counts a lower tier only in part
	Adapter  AdapterState // of the request's adapter

	remoteKind remoteKind // the source of the best remote prefix
	assumed    int32      // what AssumePrevious or a remote prefix added to Cached
	remote     int32      // the value of what the candidate would load from remoteKind; for a pool, a part of assumed
	indexed    int32      // Cached as the index reported it, without assumptions and credits
}

// LoadBalancer chooses ranks and books requests for one router. It holds what concerns the whole fleet: credits,
// popular prefixes and adapters, and the fleet's speed. The caller keeps a Load for each rank. The zero value is ready.
type LoadBalancer struct {
	credits    credits
	popularity popularity
	adapters   adapters
	fleet      speed // the speed of a rank without history
	pulls      pullSpeed
	fit        fit
	overhead   estimate // a factor on timingNoise
	misses     misses
	charged    average // the charged prompt tokens of a request
	output     average // the output tokens of a sample
	samples    average // the samples of a request
	batch      float64 // running mean of the requests in flight that a request finds on its rank
	turn       uint32  // selects the candidate to age, as a fraction of 1<<32
}

// Cheapest returns the index of the cheapest candidate, by the cost in the package comment. There must be at least
// one candidate. Among candidates of equal cost, Cheapest takes the first from position start on, wrapping around.
// It changes no state.
func (l *LoadBalancer) Cheapest(now time.Duration, p *Prompt, candidates []Candidate, start uint64) int {
	best := 0
	lowest := math.Inf(1)
	first := int(start % uint64(len(candidates)))
	fleetToken, fleetPass := l.fleet.seconds()
	fleetToken = max(fleetToken, minTokenShare*fleetPass)
	seconds := now.Seconds()
	output := l.meanOutput()
	length := float64(p.context()) / contextPerPass
	samples := float64(p.sequences())
	if p.MaxOutput > 0 {
		output = min(output, float64(p.MaxOutput))
	}
	recentWeight := l.recentWeight()
	usual := max(l.batch, assumedSlots)
	// An idle fleet has capacity to spare, so waiting for another prefill then weighs as much as computing the
	// request's own.
	idle := max(1-l.batch, 0)
	idleWeight := (prefillWeight - waitWeight) * idle
	queuedLeft, unstreamedLeft := l.unfinishedShares()
	// Waits for an adapter slot and for a remote prefix are both rare. waitsFrom lets most candidates skip both
	// with one comparison.
	waitsFrom := AdapterBlocked
	if p.spill.share > 0 {
		waitsFrom = AdapterReady
	}
	// Most candidates have the same score, so the prefill work of the previous candidate is reused.
	cached := -1
	work := 0.0
	for i := range candidates {
		c := &candidates[i]
		if c.Cached != cached {
			cached = c.Cached
			work = prefillWork(c.Cached, p.Tokens)
		}
		k := c.Load
		n := float64(k.responses)
		sequences := float64(k.requests)
		token := fleetToken * float64(1+k.slowerPrefill)
		emptyPass := fleetPass * float64(1+k.slowerDecode)
		cost := token * ((work+p.loadCosts[c.Adapter])*(prefillWeight+stallWeight*n) + recentWeight*float64(k.recent))
		if c.Junction > 0 {
			cost -= token * c.junctionWork() * prefillWeight * junctionShare
		}
		if cost+output*emptyPass > lowest { // the remaining terms can only raise the cost
			continue
		}
		pass := emptyPass*(1+float64(k.context)*(1.0/contextPerPass)) + token*sequences
		unfinished := token * (queuedLeft*float64(k.queued) + unstreamedLeft*float64(k.unstreamed))
		wait := max(k.backlog(seconds, token), idle*unfinished)
		if c.Awaited > 0 { // waiting for a prefix that the request needs anyway costs nothing
			wait = max(wait-token*prefillWork(cached-int(c.Awaited), cached), 0)
		}
		cost += idleWeight * min(wait, max(k.prefillEnd-seconds, unfinished)) // an overdue token may be noise
		if k.slots.confidence > 0 {
			wait += k.slots.wait(sequences+samples, l.meanOutput()*pass)
		}
		if sequences+samples > usual {
			wait += k.slots.unproven(usual).wait(sequences+samples, l.meanOutput()*pass)
		}
		if c.Adapter >= waitsFrom {
			if c.Adapter == AdapterBlocked {
				wait += l.meanOutput() * pass
			}
			if p.spill.share > 0 {
				wait += p.spill.wait(k, token, l.meanOutput()*emptyPass)
			}
		}
		cost += waitWeight*(wait+float64(k.Parked)) + output*(samples*pass+n*(emptyPass*length+samples*token))
		winsTie := cost == lowest && best < first && first <= i
		if cost < lowest || winsTie {
			best = i
			lowest = cost
		}
	}
	return best
}

func (l *LoadBalancer) recentWeight() float64 {
	requests := l.batch / max(l.samples.value, 1) // further samples bring no further prefills
	busy := min(requests/busyBatch, 1)
	return idleRecentWeight + busyRecentWeight*busy*busy
}

// Home returns the index of the candidate to which the prompt's conversation belongs. It reports false if the
// prompt has no conversation, if the request reads no cache, or if all of the conversation's homes are beyond the
// load bound. See homeChoice.
func Home(p *Prompt, candidates []Candidate) (index int, ok bool) {
	if p.SkipsCache || p.Conversation == 0 && p.Home == 0 {
		return 0, false
	}
	choice := homeChoice{Key: p.Conversation, Known: p.Home, Even: p.Even}
	for i := range candidates {
		choice.Offer(i, candidates[i].ID, int(candidates[i].Load.requests))
	}
	return choice.Best()
}

// Book chooses one of the candidates and books the request in the same step, so that each decision sees the load
// of all earlier ones. There must be at least one candidate. The caller sets each Cached from the index's score,
// and Book overwrites the field. The time now may come from any monotonic clock.
func (l *LoadBalancer) Book(now time.Duration, p *Prompt, candidates []Candidate) Booking {
	i, _ := l.Choose(now, p, candidates, l.Discount(now, p, candidates))
	return l.Assign(now, p, candidates, i)
}

// Choose is the second step of Book. It returns the conversation's Home, or else the Cheapest candidate.
func (l *LoadBalancer) Choose(now time.Duration, p *Prompt, candidates []Candidate, start uint64) (i int, atHome bool) {
	if i, ok := Home(p, candidates); ok {
		return i, true
	}
	return l.Cheapest(now, p, candidates, start), false
}

// Discount is the first step of Book. It raises each candidate's Cached by the candidate's credits and by popular
// prefixes, or clears Cached for a request that reads no cache. It returns the position at which Cheapest starts
// to break ties. A request that waits or is retried is discounted again, but counted only once.
func (l *LoadBalancer) Discount(now time.Duration, p *Prompt, candidates []Candidate) (start uint64) {
	l.credits.expire(now)
	if !p.counted {
		// Age one candidate. Steps of the golden ratio reach every candidate evenly, even if the requests of several
		// models alternate.
		l.turn += 0x9e3779b9
		candidates[uint64(l.turn)*uint64(len(candidates))>>32].Load.age(l.misses.noise.value)
		l.pulls.age()
		p.loadCosts = l.adapters.count(p, candidates)
		p.counted = true
	}
	if p.SkipsCache {
		p.hashAfter = nil
		for i, c := range candidates {
			candidates[i] = Candidate{Load: c.Load, ID: c.ID, Adapter: c.Adapter}
		}
		return p.hashBeyond(0)
	}
	longest := l.credits.apply(p, candidates)
	l.popularity.apply(p, candidates)
	return p.hashBeyond(longest)
}

// A hybrid model can resume a prompt only at a checkpoint of its state. vLLM saves a checkpoint at the junction:
// the position where a prompt leaves the cached full-attention blocks. So the second prompt with a shared prefix
// gains nothing itself. But it must reach the first prompt's rank and create the checkpoint there, or the third
// prompt gains nothing either.

// junctionShare is the value of a checkpoint that a request creates, as a share of the prefill that a later hit on
// the checkpoint saves. Goodput rises with the share, but a hit now must stay worth more, even a hit in host
// memory.
const junctionShare = 0.75

// junctionWork returns the prefill that the candidate's new checkpoint would save a later request.
func (c *Candidate) junctionWork() float64 { return prefillWork(c.Cached, int(c.Junction)) }

// hitUnknown reports whether the candidate may reuse more or fewer tokens than its score and its credits say. That
// is so for a large assumed hit, for an unconfirmed remote prefix, and for a credit on a hybrid model, which need
// not have a checkpoint where the credit ends.
func (c *Candidate) hitUnknown() bool {
	awaitsCheckpoint := c.Load.hybrid && c.Awaited > 0
	return awaitsCheckpoint || c.assumed > c.remote+Stride || c.remoteHitUnknown()
}
