// Package picker chooses the engine for a request from cache overlap and load. It does no
// I/O, reads no clock and takes no locks: the caller serializes all calls that share a Load.
//
// The cheapest candidate wins. Its cost, in tokens, is
//
//	prompt tokens it would compute
//	+ inFlightWeight × tokens computed for its requests in flight
//	+ requestCost × its requests in flight
//	+ recentWeight × tokens it computed recently
//
// The last term spreads new conversations while the fleet is idle. Without it, the first
// engine to cache a shared system prompt would receive all of them.
package picker

const (
	inFlightWeight = 0.125
	requestCost    = 256
	recentWeight   = 0.0625
	// recentWindow is the decay constant of recent work, in requests per candidate.
	recentWindow = 16
)

// Load is the work booked on one engine rank. The zero value is idle.
type Load struct {
	requests int
	tokens   int
	recent   float64
}

// Requests returns the number of requests in flight.
func (l *Load) Requests() int { return l.requests }

// Candidate is an engine rank that can serve a request.
type Candidate struct {
	Load   *Load
	Cached int // leading prompt tokens that it holds
}

// Booking is a request in flight.
type Booking struct {
	Index  int // of the chosen candidate
	load   *Load
	tokens int
}

// Pick chooses among at least one candidate and books the request in the same step, so
// that concurrent requests see each other. The first of equally cheap candidates wins.
func Pick(promptTokens int, candidates []Candidate) Booking {
	var best Booking
	lowest, decay := 0.0, 1-1/float64(recentWindow*len(candidates))
	for i, c := range candidates {
		l, uncached := c.Load, max(promptTokens-c.Cached, 0)
		l.recent *= decay
		cost := float64(uncached) + inFlightWeight*float64(l.tokens) + requestCost*float64(l.requests) + recentWeight*l.recent
		if i == 0 || cost < lowest {
			best, lowest = Booking{i, l, uncached}, cost
		}
	}
	best.load.requests++
	best.load.tokens += best.tokens
	best.load.recent += float64(best.tokens + 1) // a fully cached request still breaks ties
	return best
}

// Release ends the request. Call it exactly once.
func (b Booking) Release() {
	b.load.requests--
	b.load.tokens -= b.tokens
}
