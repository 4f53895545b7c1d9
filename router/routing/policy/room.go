package policy

import (
	"cmp"
	"math"
	"time"
)

// A rank has room for a request unless its responses show that the request would wait inside the engine: behind
// prefills, or for a request slot. Package queue holds a request while no rank has room.
//
// Prefills are limited by time, and the limit follows the rank's quickest first token. That delay covers everything
// besides a wait, such as the network and the tokenizer. The limit exceeds that delay, so an engine that works on
// several prompts at once responds earlier than predicted, and the limit then doubles with each such response.

const (
	// A request that yields finds room up to a backlog of tightBacklog times the rank's quickest first token.
	tightBacklog = 1.5
	// Any other request finds room up to ampleBacklog times that delay, plus ampleSeconds.
	ampleBacklog = 4
	ampleSeconds = 2
	// quickestRise is the factor by which a slower response raises the quickest first token.
	quickestRise = 1.005
	// maxOverlap bounds Load.overlap, in seconds, and overlapKept is the share of it that outlasts a response.
	maxOverlap  = 60
	overlapKept = 0.99
	// ampleSlots is the share by which a rank's slots are overbooked if no other client needs them.
	ampleSlots = 0.25
	// In a full fleet, a rank without a known capacity gets up to unprovenGrowth times what it has run at once.
	unprovenGrowth = 2
	// A flood would be inside the engines before any evidence of a wait. So while clients compete, a rank without a
	// known capacity grows to at most rampGrowth times its requests, plus rampStep, in each rampPeriod seconds.
	rampGrowth = 1.25
	rampStep   = 8
	rampPeriod = 0.5
	// A slot stays empty for about a pass if its next request is sent only after the last one's end. That matters for
	// short responses, so the requests that would start within handoverPasses wait inside the engine.
	handoverPasses = 0.4
	// Slots stay free for urgent requests, while there are any. They cost at most reservedShare of the throughput. A
	// pass over a long context takes less time with fewer requests, so such a rank keeps more slots free. That gain is
	// assumed, and some models lack it, so maxReservedShare bounds the loss.
	reservedShare    = 0.04
	maxReservedShare = 0.12
	// Routers' estimates of a capacity differ, and the one with the highest would get every slot. So a router that has
	// got nothing may exceed its estimate by lagShare.
	lagShare = 0.1
	// A rank is well used while it runs at least busyShare of the most requests that it has run at once.
	busyShare = 0.15
	// paceShare of a request's Need.Pace may be used up when the request is sent. Later prefills take the rest.
	paceShare = 0.65
	// A request's own prefill counts as at most maxOwnShare of the time, or a long prompt would fit only an idle rank.
	// A lower bound would admit prefills that stall the running streams beyond their pace.
	maxOwnShare = 0.5
	// A pace counts only if its share exceeds the pass of an idle rank by the factor minPaceRoom. A tighter one would
	// leave each rank a single request, and gain that request next to nothing.
	minPaceRoom = 1.25
)

// MaxCourtesy bounds Need.Courtesy.
const MaxCourtesy = 40 * time.Millisecond

// Stance says how much may wait inside an engine ahead of a request.
type Stance uint8

const (
	// Alone is the stance of a request that competes with no other client. A backlog then delays nothing more
	// urgent, and protects the throughput against a wrong estimate.
	Alone Stance = iota
	// Urgent is the stance of a request that goes before other clients' requests.
	Urgent
	// Yielding is the stance of a request that must leave the engines' queues short.
	Yielding
)

// Need is what a request asks of a rank.
type Need struct {
	Stance Stance
	// Courtesy is how long a slot that has become free is left to the other routers.
	Courtesy time.Duration
	// Lag is how far this router's part of the engines is below the other routers' mean, from 0 to 1.
	Lag float64
	// Obstacle is the time by which the request would delay an urgent one if it waited inside the engine. If that
	// exceeds the allowed backlog, the request is sent only when the prefills before it have ended.
	Obstacle time.Duration
	// Reserved says that the fleet's free slots are kept for urgent requests.
	Reserved bool
	// Deferred says that the request's prefill would evict running conversations, so only an underused rank has room.
	Deferred bool
	// Pace is the longest mean time between two output tokens; 0 = any.
	Pace time.Duration
	// Slowdown is a further limit on that time, as a multiple of the rank's idle pass; 0 = none.
	Slowdown float64
	// Prefill is the request's own prefill, which counts against Pace and Slowdown. A cached prompt thus finds room
	// before an uncached one, even if they wait at different routers.
	Prefill time.Duration
	// Usual stands in for the limits that a rank has not shown yet. A rank that joins a full fleet would otherwise get
	// all waiting requests at once.
	Usual Limits
}

// Limits is the mean of what several ranks have shown. A field is 0 if no rank has.
type Limits struct {
	capacity float32
	quickest float64
}

// Capacity returns the requests that a rank runs at once.
func (l Limits) Capacity() float64 { return float64(l.capacity) }

// Room tells which ranks can take a request at one moment.
type Room struct {
	need        Need
	now         float64
	token, pass float64 // of the fleet
	output      float64
	speedKnown  bool
}

// Room returns the test for a need.
func (l *LoadBalancer) Room(now time.Duration, need Need) Room {
	token, pass := l.fleet.seconds()
	return Room{need: need, now: now.Seconds(), token: token, pass: pass, output: l.meanOutput(), speedKnown: l.speedKnown()}
}

func (l *LoadBalancer) speedKnown() bool { return l.fleet.prefill.evidence >= 1 }

// Idle reports whether no router has a request in flight on the rank.
func (k *Load) Idle() bool { return k.requests == 0 }

// On reports whether a rank has room. An idle rank always has.
func (r *Room) On(k *Load) bool {
	switch {
	case k.Idle(), k.gauge.outcome == bypassed:
		return true
	case r.need.Deferred && k.requests >= busyShare*k.slots.peak:
		return false
	case r.need.Stance == Yielding && r.speedKnown && r.now+k.overlap < min(k.urgentEnd, k.prefillEnd):
		return false
	}
	return r.hasSlot(k) && r.backlog(k) < r.allowedBacklog(k) && r.keepsPace(k) && !r.obstructs(k)
}

// obstructs applies Need.Obstacle. Load.prefillEnd omits the fixed cost of the prefills' passes.
func (r *Room) obstructs(k *Load) bool {
	if r.need.Obstacle.Seconds() <= r.allowedBacklog(k) || k.gauge.excuses {
		return false
	}
	return r.backlog(k) > k.overlap || r.now+k.overlap < k.prefillEnd+firstTokenPasses*r.pass
}

func (r *Room) hasSlot(k *Load) bool {
	c := &k.capacity
	if c.confidence == 0 {
		if k.gauge.outcome == unreadable && k.unobserved > 0 { // no evidence would ever lift the guesses below
			return true
		}
		if k.requests >= rampGrowth*r.rampBase(k)+rampStep {
			return false
		}
		usual := r.need.Usual.capacity
		return usual == 0 || k.requests < max((1+ampleSlots)*usual, unprovenGrowth*c.requests)
	}
	if r.need.Reserved && k.requests < c.full() {
		return false
	}
	// A fraction of a request waits for the handover in that fraction of the cases.
	chance := float32(uint32(k.arrivals)*0x9e3779b9) / (1 << 32)
	allowed := c.trial() + float32(int(c.requests*float32(handoverPasses/r.output)+chance))
	allowed += float32(lagShare*r.need.Lag) * c.requests
	switch r.need.Stance {
	case Alone:
		allowed += max(ampleSlots*c.requests, 1)
	case Urgent: // the request gets the rank's next slot either way, and a pass sooner from inside the engine
		allowed++
	}
	if k.freedAt.Seconds() > r.now-r.need.Courtesy.Seconds() {
		allowed -= k.freed
	}
	return k.requests+1 <= allowed
}

// rampBase returns the requests from which a rank without a known capacity may grow.
func (r *Room) rampBase(k *Load) float32 {
	switch {
	case r.need.Stance == Yielding && (k.unobserved > 0 || k.gauge.excuses): // only the gauge shows whether requests wait
		return max(k.gauge.cleared, k.capacity.requests)
	case r.need.Stance != Alone && r.now-k.settledAt < rampPeriod:
		return max(k.settled, k.capacity.requests)
	}
	return k.requests
}

// backlog returns the seconds that a request is known to wait for its prefill to begin.
func (r *Room) backlog(k *Load) (seconds float64) {
	if k.gauge.excuses {
		return 0
	}
	if k.gauge.outcome == unreadable { // nothing tells whether an overdue stream waits, or is slow by itself
		if r.speedKnown {
			seconds = max(k.prefillEnd-r.now, 0)
		}
		return seconds
	}
	if r.speedKnown {
		seconds = k.backlog(r.now, r.token*float64(1+k.slowerPrefill))
	}
	if k.waiting > 0 {
		seconds = max(seconds, r.now-k.due)
	}
	return seconds
}

func (r *Room) allowedBacklog(k *Load) float64 {
	quickest := cmp.Or(k.quickest, r.need.Usual.quickest, math.Inf(1))
	if r.need.Stance == Yielding {
		return tightBacklog*quickest + k.overlap
	}
	return ampleBacklog*quickest + ampleSeconds + k.overlap
}

// keepsPace reports whether the rank's passes, with the recent share of prefills between them, are short enough.
func (r *Room) keepsPace(k *Load) bool {
	if r.need.Pace == 0 && r.need.Slowdown == 0 || !r.speedKnown {
		return true
	}
	token := r.token * float64(1+k.slowerPrefill)
	idlePass := r.pass * float64(1+k.slowerDecode)
	pass := idlePass*(1+float64(k.context)/contextPerPass) + token*float64(k.requests)
	prefills := k.prefillShare(r.now) + min(r.need.Prefill.Seconds()/prefillWindow, maxOwnShare)
	keeps := func(pace float64) bool {
		allowed := paceShare * pace
		return allowed < minPaceRoom*idlePass || pass < allowed*(1-prefills)
	}
	return keeps(r.need.Pace.Seconds()) && keeps(r.need.Slowdown*idlePass)
}

// FirstToken returns the time that a request should have from its booking on a candidate to its first token.
func (r *Room) FirstToken(p *Prompt, c *Candidate) time.Duration {
	return r.Lead(p, c.Cached) + time.Duration(r.backlog(c.Load)*float64(time.Second))
}

// Lead is FirstToken for a rank without a backlog. In overload, each request is sent at its last moment, so the time
// has a margin for errors. The margin grows with the prefill, so the costliest requests are the first to be refused.
func (r *Room) Lead(p *Prompt, cached int) time.Duration {
	return time.Duration((lateFactor*r.Prefill(p, cached).Seconds() + lateSeconds) * float64(time.Second))
}

// Prefill returns the time that a rank needs for a prompt's uncached part, or 0 while the speed is unknown.
func (r *Room) Prefill(p *Prompt, cached int) time.Duration {
	if !r.speedKnown {
		return 0
	}
	return time.Duration(r.token * prefillWork(cached, p.Tokens) * float64(time.Second))
}

// Usage sums up the load of several ranks.
type Usage struct {
	Idle       bool // a rank has no request
	Scarce     bool // no more slots are free than urgent requests should find
	Own, Peers Work // of this router, and of the others
	Usual      Limits
}

// UsageOf returns the usage of the ranks. A slot that has become free after the time settled does not count as free.
func UsageOf(ranks []*Load, settled time.Duration) (u Usage) {
	var slots, reserved, free, limited float32
	var quickest, timed float64
	for _, k := range ranks {
		u.Idle = u.Idle || k.Idle()
		u.Own = u.Own.Plus(k.own)
		u.Peers = u.Peers.Plus(k.peers)
		if k.capacity.confidence > 0 {
			limited++
			slots += k.capacity.full()
			reserved += k.capacity.full() * min(reservedShare*(1+k.context/contextPerPass), maxReservedShare)
			taken := k.requests
			if k.freedAt > settled {
				taken += k.freed
			}
			free += max(k.capacity.full()-taken, 0)
		}
		if k.quickest > 0 {
			timed++
			quickest += k.quickest
		}
	}
	u.Usual = Limits{slots / max(limited, 1), quickest / max(timed, 1)}
	u.Scarce = free <= reserved
	return u
}

// timeFirstToken takes the seconds until a first token as a sample of the rank's quickest one. A slower sample counts
// only if the backlog does not explain it. Otherwise the allowed backlog would raise itself.
func (l *LoadBalancer) timeFirstToken(b *Booking, delay float64) {
	k := b.load
	token, _ := l.seconds(k)
	delay = max(delay, time.Millisecond.Seconds())
	switch {
	case k.quickest == 0 || delay < k.quickest:
		k.quickest = delay
	case token*b.ahead < delay/2:
		k.quickest = min(quickestRise*k.quickest, delay)
	}
}

// testBacklog checks whether a request has really waited for the prefills ahead of it. A delay that requests spend at
// the same time, such as the download of their images, looks like a slow prefill while they come one at a time. The
// arguments work and passes are as in learn.
func (l *LoadBalancer) testBacklog(b *Booking, elapsed time.Duration, work, passes float64) {
	k := b.load
	token, pass := l.seconds(k)
	predicted := token*work + pass*passes
	switch ahead := token * b.ahead; {
	case ahead < predicted/5: // noise would hide the difference
		k.overlap = fade(k.overlap, overlapKept)
	case elapsed.Seconds() < predicted-ahead*3/4:
		k.overlap = min(2*k.overlap+elapsed.Seconds()/4, maxOverlap)
	default:
		k.overlap /= 2
	}
}

// timeWholeResponse is timeFirstToken for a response that is not streamed. The first token is taken to have come after
// its predicted share of the duration, without the backlog. A router whose first responses came from a flood would
// otherwise allow a longer backlog than its peers, and keep the rank to itself. The guess counts only until the rank has
// had a stream. The arguments work and passes are as in learn.
func (l *LoadBalancer) timeWholeResponse(now time.Duration, b *Booking, work, passes float64) {
	if b.load.streams {
		return
	}
	token, pass := l.seconds(b.load)
	overhead := l.overheadSeconds()
	elapsed := (now - b.since).Seconds()
	slowness := elapsed / (token*work + pass*passes + overhead)
	predicted := token*b.prefill() + firstTokenPasses*pass + overhead
	withoutBacklog := (predicted - token*b.ahead) * max(slowness, 1) // a quick response may have skipped the backlog
	l.timeFirstToken(b, min(elapsed, slowness*predicted, withoutBacklog))
}

// ExpectedTime returns the engine time that a request is expected to use on a candidate; see EngineTime.
func (l *LoadBalancer) ExpectedTime(p *Prompt, c *Candidate) float64 {
	passes := l.meanOutput()
	if p.MaxOutput > 0 {
		passes = min(passes, float64(p.MaxOutput))
	}
	share := Work{Requests: p.sequences(), Context: p.context()}
	return l.engineTime(c.Load, prefillWork(c.Cached, p.Tokens), passes, share, float64(c.Load.requests)+float64(share.Requests))
}

// Spent is the seconds of a rank that a request has used, by the learned speeds. It is zero if nothing was computed.
type Spent struct {
	Own float64 // the request's prefill, and its part of each pass
	// All is the time for all requests' work meanwhile. It is not measured, so wrong speeds cancel out of Own / All.
	All float64
}

// EngineTime returns what a request has used. The argument outputTokens is as in Complete. Call EngineTime before the
// booking ends.
func (l *LoadBalancer) EngineTime(b *Booking, outputTokens int) Spent {
	passes := l.meanOutput()
	if outputTokens > 0 {
		passes = float64(outputTokens) / float64(b.share.Requests)
	}
	batch := (b.requests + float64(b.load.requests)) / 2
	context := (b.context + float64(b.load.context)) / 2
	work := prefillWork(b.prompt-b.share.Tokens, b.prompt)
	token, pass := l.seconds(b.load)
	return Spent{
		Own: l.engineTime(b.load, work, passes, b.share, batch),
		All: token*(work+b.later()) + passes*(batch*token+pass*(1+context/contextPerPass)),
	}
}

func (l *LoadBalancer) engineTime(k *Load, work, passes float64, share Work, batch float64) float64 {
	token, pass := l.seconds(k)
	samples := float64(share.Requests)
	if k.capacity.confidence > 0 { // the other requests wait, and share no pass
		batch = min(batch, max(float64(k.capacity.full()), samples))
	}
	return token*work + passes*(samples*token+pass*(samples/batch+float64(share.Context)/contextPerPass))
}

// Known returns the longest prefix of a request that a candidate has cached, by its score or by evidence of a silent
// tier. Call it after Discount.
func Known(p *Prompt, candidates []Candidate) (tokens int) {
	for i := range candidates {
		c := &candidates[i]
		cached := c.Cached
		if c.assumed > c.remote && p.Previous.Evidence == Scored && !c.Load.SilentTier() && c.Load.early.value < minEarlyShare {
			cached = int(c.indexed + max(c.remote, c.Awaited))
		}
		tokens = max(tokens, cached)
	}
	return tokens
}
