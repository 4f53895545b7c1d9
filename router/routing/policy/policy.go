// Package policy chooses the engine rank for a request from cache overlap, load and speed. It does
// no I/O, reads no clock and takes no locks: the caller serializes all calls on a Ledger.
//
// The cheapest candidate wins (Ledger.Cheapest). Its cost is the delay, in seconds, that the
// request suffers there and causes to the rank's n requests in flight:
//
//	waitWeight × (the prefills ahead of it + its wait for a slot, an adapter slot or a load from its pool)
//	+ (its prefill + the loading of its adapter) × (prefillWeight + stallWeight × n)
//	- the prefill up to a checkpoint that it creates × prefillWeight × junctionShare
//	+ output tokens × (a pass for each sample + n × their addition to a pass)
//	+ a weight that grows with the fleet's load × the rank's recent work
//
// Each sample takes a slot and lengthens a pass, but n counts a request once. Otherwise long prompts
// would avoid the ranks with many samples, and stall each other on the rest.
// The prefills ahead of it weigh more, up to prefillWeight, while requests mostly find their rank idle.
// The last term spreads new conversations while the fleet is idle, and predicts the next turns
// while it is busy. It alone leaves out the work of other routers, so that those which decide at
// the same moment prefer different candidates.
// Speeds (speed.go), slots (slots.go) and the output length are learned from responses.
//
// A candidate is not charged for tokens that the index reports, for tokens of requests that
// were just routed to it (credit.go), for the previous turn of a conversation that it served
// (previous.go), or for a popular prefix that too few candidates hold (popularity.go).
// Nor is it charged for loading a popular adapter (adapter.go), or in full for tokens in its pool (pool.go).
// A request without scores goes to its conversation's Home, if it has one (affinity.go).
package policy

import (
	"math"
	"time"
)

// The weights were tuned on seeds 101 to 103 of `kvcluster bench goodput`.
const (
	// waitWeight values a second before the first token above one spread over the later tokens.
	waitWeight = 5
	// prefillWeight also pays for the capacity that a prefill uses and the cache that it displaces.
	prefillWeight = 18
	// stallWeight is below 1 because some requests in flight end before the prefill runs.
	stallWeight = 0.75
	// The weight of recent work rises from idleRecentWeight by busyRecentWeight, until requests find
	// busyBatch others on their rank. A high weight in an idle fleet would fill its slow ranks.
	idleRecentWeight = 0.1
	busyRecentWeight = 2.5
	busyBatch        = 12
	// recentWindow is the decay constant of recent work, in requests per candidate.
	recentWindow = 16
	// In an idle fleet, each request adds requestShare of a mean prefill to the recent work. Tokens
	// alone would let one rank collect any number of short prompts.
	requestShare = 0.5
	// minTokenShare is the least cost of a prompt token, as a share of a pass. It keeps cache reuse
	// and balance on engines whose timing does not show the prompt.
	minTokenShare = 1.0 / 500
)

// Candidate is an engine rank that can serve a request.
type Candidate struct {
	Load    *Load
	Cached  int    // leading prompt tokens that it is not charged for
	ID      uint64 // see RankID
	Awaited int32  // the part of Cached that its requests in flight are still to deliver; set by Discount
	// Junction is its full-attention prefix, if that is longer than the one that it can reuse; otherwise 0.
	Junction int32
	Adapter  AdapterState // of the request's adapter

	assumed int32 // what AssumePrevious or CreditPools added to Cached
	pooled  int32 // the part of assumed that its pool holds
	indexed int32 // Cached as the caller gave it
}

// Ledger records the requests of one router. The zero value is empty.
type Ledger struct {
	credits    credits
	popularity popularity
	adapters   adapters
	fleet      speed    // of a rank without history
	overhead   estimate // a factor on timingNoise
	misses     misses
	charged    average // prompt tokens of a request
	output     average // tokens of a sample
	samples    average // of a request
	batch      float64 // running mean of the requests in flight that a request finds on its rank
	turn       uint32  // selects the candidate to age, as a fraction of 1<<32
}

// Cheapest returns the index of the cheapest of at least one candidate. Among equals it takes
// the first from position start, cyclically. It changes nothing.
func (l *Ledger) Cheapest(now time.Duration, p *Prompt, candidates []Candidate, start uint64) int {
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
	// An idle fleet has capacity to spare, so a prefill ahead of the request then weighs as much as its own.
	idle := max(1-l.batch, 0)
	idleWeight := (prefillWeight - waitWeight) * idle
	queuedLeft, unstreamedLeft := l.unfinishedShares()
	// One comparison spares most candidates both rare waits.
	waitsFrom := AdapterBlocked
	if p.spill.share > 0 {
		waitsFrom = AdapterReady
	}
	// Most candidates have the same score, so its work is kept.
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
		if cost+output*emptyPass > lowest { // the other terms can only add to it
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
		cost += waitWeight*wait + output*(samples*pass+n*(emptyPass*length+samples*token))
		winsTie := cost == lowest && best < first && first <= i
		if cost < lowest || winsTie {
			best = i
			lowest = cost
		}
	}
	return best
}

func (l *Ledger) recentWeight() float64 {
	requests := l.batch / max(l.samples.value, 1) // samples bring no further prefills
	busy := min(requests/busyBatch, 1)
	return idleRecentWeight + busyRecentWeight*busy*busy
}

// Home returns the index of the candidate to which the prompt's conversation belongs. It reports
// false without a conversation, if the request reads no cache, and if its homes are beyond the
// load bound.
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

// Book chooses among at least one candidate and books the request in the same step, so that
// concurrent requests see each other. Cached is the index's score; Book overwrites it. Now
// is any monotonic time.
func (l *Ledger) Book(now time.Duration, p *Prompt, candidates []Candidate) Booking {
	start := l.Discount(now, p, candidates)
	i, atHome := Home(p, candidates)
	if !atHome {
		i = l.Cheapest(now, p, candidates, start)
	}
	return l.Assign(now, p, candidates, i)
}

// Discount is the first step of Book. It raises each candidate's Cached by its credits and by
// popular prefixes, or clears it for a request that reads no cache. It returns the start for Cheapest.
func (l *Ledger) Discount(now time.Duration, p *Prompt, candidates []Candidate) (start uint64) {
	// Steps of the golden ratio reach every candidate evenly, even if several models take turns.
	l.turn += 0x9e3779b9
	candidates[uint64(l.turn)*uint64(len(candidates))>>32].Load.age(l.misses.noise.value)
	l.credits.expire(now)
	if !p.counted {
		p.loadCosts = l.adapters.count(p, candidates)
		p.counted = true
	}
	if p.SkipsCache {
		for i, c := range candidates {
			candidates[i] = Candidate{Load: c.Load, ID: c.ID, Adapter: c.Adapter}
		}
		return p.hashBeyond(0)
	}
	longest := l.credits.apply(p, candidates)
	l.popularity.apply(p, candidates)
	return p.hashBeyond(longest)
}

// A hybrid model can resume only at a checkpoint. vLLM keeps one where a prompt leaves the cached
// full-attention blocks, which is its junction. So the second prompt with a shared prefix gains
// nothing itself, but must reach the first one's engine for the third to gain.

// junctionShare values a checkpoint that a request creates, as a share of the prefill that a hit
// there saves. Goodput rises with it, but a hit now must be worth more, even one in host memory.
const junctionShare = 0.75

// junctionWork returns the prefill that the candidate's new checkpoint would save a later request.
func (c *Candidate) junctionWork() float64 { return prefillWork(c.Cached, int(c.Junction)) }

// hitUnknown reports whether the candidate may reuse more or less than its score and its credit.
// A hybrid engine need not have a checkpoint where a credit ends.
func (c *Candidate) hitUnknown() bool {
	awaitsCheckpoint := c.Load.hybrid && c.Awaited > 0
	return awaitsCheckpoint || c.assumed > c.pooled+Stride || c.poolHitUnknown()
}
