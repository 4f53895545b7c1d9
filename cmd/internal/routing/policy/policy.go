// Package policy chooses the engine rank for a request from cache overlap and load. It does
// no I/O, reads no clock and takes no locks: the caller serializes all calls on a Ledger.
//
// The cheapest candidate wins (Cheapest). Its cost, in tokens, is
//
//	prompt tokens it is charged for
//	+ queueWeight × tokens it must compute first, for streams that await their first token
//	+ inFlightWeight × tokens charged for its requests in flight
//	+ requestCost × its requests in flight
//	+ recentWeight × tokens charged to it recently
//
// The last term spreads new conversations while the fleet is idle. It alone leaves out the work
// of other routers, so that those which decide at the same moment prefer different candidates.
//
// A candidate is not charged for tokens that the index reports, for tokens of requests that
// were just routed to it (credit.go), or for a popular prefix that too few candidates hold
// (popularity.go). A request without scores goes to its conversation's Home, if it has one.
package policy

import (
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/affinity"
)

const (
	queueWeight    = 0.375
	inFlightWeight = 0.0625
	requestCost    = 256
	recentWeight   = 0.03125
	// recentWindow is the decay constant of recent work, in requests per candidate.
	recentWindow = 16
)

// Load is the work booked on one engine rank. The zero value is idle.
type Load struct {
	requests int
	tokens   int
	queued   int // the part of tokens whose prefill is known to be unfinished
	recent   float64
	credited int // scratch of credits.apply; 0 outside it
}

// Work is the part of a Load that routers share.
type Work struct {
	Requests int `json:"requests"`
	Tokens   int `json:"tokens"`
	Queued   int `json:"queued"`
}

// Work returns the work in flight.
func (l *Load) Work() Work { return Work{l.requests, l.tokens, l.queued} }

// Plus returns w + x.
func (w Work) Plus(x Work) Work {
	return Work{w.Requests + x.Requests, w.Tokens + x.Tokens, w.Queued + x.Queued}
}

// Minus returns w - x.
func (w Work) Minus(x Work) Work { return w.Plus(Work{-x.Requests, -x.Tokens, -x.Queued}) }

// Candidate is an engine rank that can serve a request.
type Candidate struct {
	Load   *Load
	Peers  Work   // of the other routers
	Cached int    // leading prompt tokens that it is not charged for
	ID     uint64 // affinity.RankID

	indexed int // Cached as the caller gave it
	awaited int // the part of Cached that its requests in flight are still to deliver
}

func (c *Candidate) requests() int { return c.Load.requests + c.Peers.Requests }

// Cheapest returns the index of the cheapest of at least one candidate. Among equals it takes
// the first from position start, cyclically.
func Cheapest(promptTokens int, candidates []Candidate, start uint64) int {
	best, lowest, first := -1, 0.0, int(start%uint64(len(candidates)))
	for i := range candidates {
		c := &candidates[i]
		tokens, queued := c.Load.tokens+c.Peers.Tokens, c.Load.queued+c.Peers.Queued
		// Waiting for a prefix that the request needs anyway costs nothing.
		cost := float64(max(promptTokens-c.Cached, 0)) + queueWeight*float64(max(queued-c.awaited, 0)) +
			inFlightWeight*float64(tokens) + requestCost*float64(c.requests()) + recentWeight*c.Load.recent
		if best < 0 || cost < lowest || cost == lowest && best < first && first <= i {
			best, lowest = i, cost
		}
	}
	return best
}

// Home returns the index of the candidate to which the prompt's conversation belongs. It reports
// false without a conversation, and if its homes are beyond the load bound.
func Home(p *Prompt, candidates []Candidate) (index int, ok bool) {
	if p.Conversation == 0 {
		return 0, false
	}
	choice := affinity.Choice{Key: p.Conversation}
	for i := range candidates {
		choice.Offer(i, candidates[i].ID, candidates[i].requests())
	}
	return choice.Best()
}

// Ledger records the requests of one router. The zero value is empty.
type Ledger struct {
	credits    credits
	popularity popularity
}

// Booking is a request in flight. End it with exactly one call of Finish or Refund.
type Booking struct {
	Index    int // of the chosen candidate
	load     *Load
	tokens   int
	queued   int
	credited []uint64 // checkpoints
}

// Book chooses among at least one candidate and books the request in the same step, so that
// concurrent requests see each other. Cached is the index's score; Book overwrites it. Now
// is any monotonic time.
func (l *Ledger) Book(now time.Duration, p *Prompt, candidates []Candidate) Booking {
	longest := 0
	decay := 1 - 1/float64(recentWindow*len(candidates))
	for i := range candidates {
		c := &candidates[i]
		c.indexed, longest = c.Cached, max(longest, c.Cached)
		c.Load.recent *= decay
	}
	l.credits.expire(now)
	l.credits.apply(p, candidates)
	l.popularity.apply(p, candidates)
	i, atHome := Home(p, candidates)
	if !atHome {
		i = Cheapest(p.Tokens, candidates, p.hashBeyond(longest))
	}
	b := Booking{Index: i, load: candidates[i].Load, tokens: max(p.Tokens-candidates[i].Cached, 0)}
	b.credited = l.credits.grant(b.load, p.checkpoints[min(candidates[i].indexed/stride, len(p.checkpoints)):])
	if p.Streamed {
		b.queued = b.tokens
		b.load.queued += b.queued
	}
	b.load.requests++
	b.load.tokens += b.tokens
	b.load.recent += float64(b.tokens + 1) // a fully cached request still breaks ties
	return b
}

// FirstToken records that the request's prefill is over.
func (l *Ledger) FirstToken(b *Booking) {
	b.load.queued -= b.queued
	b.queued = 0
}

// Finish ends a request that the engine may have computed.
func (l *Ledger) Finish(now time.Duration, b Booking) {
	l.FirstToken(&b)
	b.load.requests--
	b.load.tokens -= b.tokens
	l.credits.revokeAt(now+eventDelay, b.load, b.credited)
}

// Refund ends a request that the engine did not compute. It leaves no load and no credit.
func (l *Ledger) Refund(b Booking) {
	l.FirstToken(&b)
	b.load.requests--
	b.load.tokens -= b.tokens
	b.load.recent = max(b.load.recent-float64(b.tokens+1), 0)
	l.credits.revoke(b.load, b.credited)
}
