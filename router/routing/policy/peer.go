package policy

import (
	"math"
	"time"
)

// A rank can pull a prefix from the host memory of another rank, its source, if the request names that source. Such a
// prefix is the second kind of remote prefix (remote.go). It differs from a pool's in three ways:
//
//   - The router chooses the source, so each candidate is credited with its best Offer.
//   - Whether pulls arrive is a property of the two ranks together (Pair).
//   - A pull is slow enough to need its own price, which is learned (pullSpeed). It is charged as a wait, because the
//     rank's other requests go on meanwhile.

const (
	// minLead is the least number of tokens by which a source must exceed a rank's own prefix. A shorter pull saves
	// nothing, and its response cannot show whether it arrived.
	minLead = 2 * Stride
	// copyShare is the part of a pulled token that pays for its second copy, which displaces other blocks in both of the
	// rank's tiers. It was tuned on seeds 101 to 103 of the goodput model, where only documents and hybrid need it.
	copyShare = 0.2
	// Before any sample, a pull takes initialPullDelay seconds, and initialPullShare of a prefill for each token. These
	// are the published measurements of vLLM over TCP.
	initialPullDelay = 0.02
	initialPullShare = 0.5
	// A pair rests after missesToRest misses in a row. Each further miss doubles the rest, at most maxRestDoublings times.
	missesToRest     = 2
	maxRestDoublings = 5
)

// pairState is how far the session between two ranks has come.
type pairState uint8

const (
	unconnected pairState = iota // no request has named the source to the rank, so the next one pulls nothing
	connecting                   // until Pair.until; vLLM does not wait for its handshake
	connected                    // resting until Pair.until, if pulls have missed
	dissolved                    // one of the ranks has left or changed
)

// Pair is what is known about the pulls of one rank from one source.
//
// A failed pull is only a miss, but a stalled one also delays its request by up to 15 s. So each miss halves the
// pair's credit, and a pair whose pulls keep missing rests. After the rest, one request tries it without credit.
type Pair struct {
	period   time.Duration // the first rest, and twice the time of a handshake
	state    pairState
	until    time.Duration
	misses   int // in a row
	missedAt time.Duration
}

// NewPair returns a pair of ranks that have no session yet. The period is the interval between health probes.
func NewPair(period time.Duration) *Pair { return &Pair{period: period} }

// Connect records that a request has told one of the two ranks of the other.
func (p *Pair) Connect(now time.Duration) {
	if p.state == unconnected {
		p.state = connecting
		p.until = now + p.period/2
	}
}

// Dissolve ends the pair, so that requests which were scored earlier do not use it.
func (p *Pair) Dissolve() { p.state = dissolved }

// Reset forgets the session and the misses, because one of the ranks may have restarted.
func (p *Pair) Reset() { *p = Pair{period: p.period} }

// Unconnected reports whether no request has named the source yet.
func (p *Pair) Unconnected() bool { return p.state == unconnected }

// Works reports whether the next pull is expected to arrive.
func (p *Pair) Works(now time.Duration) bool { return p.share(now) == 1 }

// Credited reports whether the pair has a session, and its pulls do not keep missing.
func (p *Pair) Credited(now time.Duration) bool { return p.share(now) > 0 }

func (p *Pair) hasSession(now time.Duration) bool {
	return p.state == connected || p.state == connecting && now >= p.until
}

func (p *Pair) mayBeNamed(now time.Duration) bool {
	return p.state < connected || p.state == connected && now >= p.until
}

// share returns the part of the source's lead that the rank is credited with.
func (p *Pair) share(now time.Duration) float64 {
	if !p.hasSession(now) || p.misses >= missesToRest {
		return 0
	}
	return 1 / float64(1+p.misses)
}

func (p *Pair) restIfFailing(now time.Duration) {
	if p.misses >= missesToRest {
		p.until = now + p.period<<min(p.misses-missesToRest, maxRestDoublings)
	}
}

// Holding is the leading tokens of a prompt that one rank holds.
type Holding struct {
	Longest int32 // in all of its tiers together
	Host    int32 // in host memory alone, which is all that another rank can pull
}

// Holdings has a Holding for each rank of the fleet.
type Holdings struct {
	byRank []Holding
	host   int32 // the longest Host
}

// Read replaces the holdings by the result of read, which may reuse the memory of dst.
func (h *Holdings) Read(read func(dst []Holding) []Holding) {
	h.byRank = read(h.byRank)
	h.host = 0
	for _, held := range h.byRank {
		h.host = max(h.host, held.Host)
	}
}

// Host returns what the rank with an index holds in host memory.
func (h *Holdings) Host(index int32) int32 { return h.byRank[index].Host }

// Leads reports whether a source with host tokens would be worth a pull to the rank with an index.
func (h *Holdings) Leads(host, index int32) bool { return host-h.byRank[index].Longest > minLead }

// Partner is a rank that may be another's source.
type Partner struct {
	Index int32 // in Holdings
	Load  *Load
	Pair  *Pair
}

// Offer is what a rank could pull from one of its partners. The zero value offers nothing.
type Offer struct {
	Partner  int // the position among the rank's partners
	From, To int // the lengths of the rank's own prefix, and of the source's
	share    float64
	pair     *Pair
}

// BestOffer returns the offer with the highest credit for the rank with an index. Among equal ones it takes the longest,
// and then that of the least busy source. The function usable says whether partner j can serve a pull now.
func (h *Holdings) BestOffer(now time.Duration, index int32, partners []Partner, usable func(j int) bool) (best Offer) {
	own := h.byRank[index].Longest
	if !h.Leads(h.host, index) {
		return best
	}
	for j, partner := range partners {
		to := h.byRank[partner.Index].Host
		if !h.Leads(to, index) || !partner.Pair.mayBeNamed(now) {
			continue
		}
		o := Offer{Partner: j, From: int(own), To: int(to), share: partner.Pair.share(now), pair: partner.Pair}
		var better bool
		switch {
		case o.expected() != best.expected():
			better = o.expected() > best.expected()
		case o.To != best.To:
			better = o.To > best.To
		default:
			better = partner.Load.requests < partners[best.Partner].Load.requests
		}
		if better && usable(j) {
			best = o
		}
	}
	return best
}

// expected returns the tokens that are expected to arrive.
func (o Offer) expected() float64 { return o.share * float64(o.To-o.From) }

// pullSpeed has the learned factors on the two parts of a pull's duration, for the whole fleet.
type pullSpeed struct{ delay, token estimate }

// pullSeconds returns the fixed part of a pull's duration, and the part that its tokens take.
func (l *LoadBalancer) pullSeconds(prefillToken float64, tokens int) (delay, transfer float64) {
	delay = initialPullDelay * math.Exp(l.pulls.delay.log)
	transfer = initialPullShare * prefillToken * float64(tokens) * math.Exp(l.pulls.token.log)
	return delay, transfer
}

// pullPrice turns the duration of a pull into the prompt tokens whose prefill has the same cost.
type pullPrice struct {
	fixed, perToken float64
	noise           float64 // the price of timingNoise
}

func (l *LoadBalancer) pullPrice() pullPrice {
	token, pass := l.fleet.seconds()
	delay, transfer := l.pullSeconds(token, 1)
	perSecond := waitWeight / (prefillWeight * max(token, minTokenShare*pass))
	return pullPrice{fixed: perSecond * delay, perToken: perSecond * transfer, noise: perSecond * timingNoise}
}

// saving returns the tokens that an offer saves after its price, if all of them arrive. A pulled token reaches host
// memory, and is worth as much as a token there.
func (price pullPrice) saving(o Offer) float64 {
	return (maxAssumedShare-price.perToken)*float64(o.To-o.From) - price.fixed
}

// CreditPeers credits each candidate with its best offer, unless its pool or an assumed hit saves it more. Call it
// after AssumePrevious and CreditPool.
func (l *LoadBalancer) CreditPeers(candidates []Candidate, offer func(i int) Offer) {
	price := l.pullPrice()
	for i := range candidates {
		o := offer(i)
		if o.share == 0 {
			continue
		}
		c := &candidates[i]
		credit := int32(o.share*price.saving(o) - copyShare*o.expected())
		if credit <= c.remote {
			continue
		}
		own := c.Cached - int(c.assumed)
		c.remoteKind = fromPeer
		c.remote = int32(maxAssumedShare * o.expected()) // the rank does not compute the price
		c.assumed = max(c.assumed, credit)
		c.Cached = own + int(c.assumed)
	}
}

// Pull is a request's use of an Offer.
type Pull struct {
	Offer
	Expected bool // the pull is expected to arrive

	sentAt time.Duration
	result PullResult
	// elapsed is the seconds of the request's speed sample, and withoutPull their prediction for a hit in host memory.
	elapsed, withoutPull float64
}

// PullResult is what a response has shown of a pull.
type PullResult uint8

// The results.
const (
	PullUntested PullResult = iota // the pair had no session, so the response shows nothing
	PullPending
	PullArrived
	PullMissed
)

// TakeOffer sets b.Pull if the request should name the source of an offer to the booked candidate c. It does so even
// without credit: the rank would otherwise compute the prefix, and only a pull can show that the pair works.
func (l *LoadBalancer) TakeOffer(now time.Duration, p *Prompt, c *Candidate, b *Booking, o Offer) {
	o.From = max(o.From, b.Credited)
	loadsFromPool := c.remoteKind == fromPool && c.remote > 0 // the pool saves more, by CreditPeers
	if p.SkipsCache || loadsFromPool || o.To-o.From <= max(minLead, p.BlockSize-1) {
		return
	}
	if price := l.pullPrice(); price.saving(o) < -2*price.noise { // the pull is clearly slower than it is worth
		return
	}
	b.Pull = &Pull{Offer: o, Expected: o.pair.Works(now)}
	b.uncertain = true
	b.proof = 0 // a pull would explain a hit as well as a silent tier
}

// Send records that the request is sent with the source's name.
func (p *Pull) Send(now time.Duration) {
	p.sentAt = now
	if !p.pair.hasSession(now) {
		p.pair.Connect(now)
		return
	}
	p.result = PullPending
	p.pair.state = connected
	p.pair.restIfFailing(now) // one trial at a time
}

// Result returns what is known of the pull so far.
func (p *Pull) Result() PullResult { return p.result }

// Report takes the tokens that a pending pull has brought, and teaches them to its pair.
func (p *Pull) Report(now time.Duration, pulled int) {
	if p.result != PullPending {
		return
	}
	p.result = PullMissed
	if 2*pulled >= p.To-p.From {
		p.result = PullArrived
	}
	switch pair := p.pair; {
	case pair.state != connected: // the pair has been reset since
	case p.result == PullArrived:
		pair.misses = 0
		pair.until = 0
	case pair.misses < missesToRest || p.sentAt >= pair.missedAt: // one fault may hit many pulls at once
		pair.misses++
		pair.missedAt = now
		pair.restIfFailing(now)
	}
}

// timePull keeps the speed sample of a request with a pull, until the response shows whether the pull arrived. The
// arguments work and passes are as in learn.
func (l *LoadBalancer) timePull(b *Booking, elapsed time.Duration, work, passes float64) {
	if b.Pull == nil || !b.Pull.Expected || b.Unscored || !l.speedKnown() {
		return
	}
	token, pass := l.seconds(b.load)
	b.Pull.elapsed = elapsed.Seconds() + timingNoise
	b.Pull.withoutPull = token*work + pass*passes + l.overheadSeconds()
}

// learnPull corrects the price of pulls by a timed pull that has arrived.
func (l *LoadBalancer) learnPull(p *Pull) {
	if p == nil || p.result != PullArrived || p.elapsed == 0 {
		return
	}
	token, _ := l.fleet.seconds()
	delay, transfer := l.pullSeconds(token, p.To-p.From)
	predicted := p.withoutPull + delay + transfer
	miss := min(max(math.Log(p.elapsed/predicted), -maxError), maxError)
	l.pulls.delay.correct(delay/predicted, miss, rankPrior, fleetMemory, maxRankLog)
	l.pulls.token.correct(transfer/predicted, miss, rankPrior, fleetMemory, maxRankLog)
}

// age lets a high price fade, because no pull would correct a price that prevents all pulls.
func (s *pullSpeed) age() {
	s.delay.log = min(s.delay.log, fade(s.delay.log, 1-driftRate))
	s.token.log = min(s.token.log, fade(s.token.log, 1-driftRate))
}
