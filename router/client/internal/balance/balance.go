// Package balance chooses the node for each query. It is pure, and its caller serializes all calls.
//
// The near nodes take turns in proportion to their weights. Choosing the fastest node instead would turn small
// differences in distance into large differences in load. Far nodes get turns while the near ones are busy. If no
// near node is usable, the next nearest take their place (distance.go).
//
// A node loses its turns while it is far slower than the median, or for a while after it has failed.
package balance

import (
	"slices"
	"time"
)

const (
	// A node is slow if its delay exceeds slowFactor times the median by slowMargin.
	slowFactor = 3
	slowMargin = 5 * time.Millisecond
	// trialInterval is the longest pause between the queries that show whether a slow node has recovered. It is also
	// the first backoff.
	trialInterval = time.Second
	maxBackoff    = 16 * time.Second
)

// nodeLoad is the record of one node's queries and probes.
type nodeLoad struct {
	Weight    float64 // above 0
	OtherZone bool    // it is known to be outside the client's zone

	credit    float64          // of the smooth weighted round robin
	latencies [3]time.Duration // of the latest responses; their minimum ignores a long prompt or a short pause
	inFlight  int
	progress  time.Time     // when a query last ended, or began at the idle node
	backoff   time.Duration // 0 unless the latest result was a failure
	retryAt   time.Time
	slowSince time.Time // zero unless it was slow at the latest Pick

	roundTrips [probeWindow]time.Duration // of the latest probes, the newest first
	distance   time.Duration              // their minimum; 0 before the first
	restraint  int                        // 0 to maxRestraint; it lowers the weight while the node is far
}

// pickNode returns the index of the node for a query, or -1 if all are backing off. Call Done on it when the query ends.
func pickNode(nodes []*nodeLoad, now time.Time) int {
	limit := slowFactor*medianDelay(nodes, now, func(*nodeLoad) bool { return true }) + slowMargin
	for _, n := range nodes {
		n.checkSlow(limit, now)
	}
	near := nearLimit(nodes, func(n *nodeLoad) bool { return n.available(now) && !n.slow() })
	nearDelay := medianDelay(nodes, now, func(n *nodeLoad) bool { return n.distance <= near && !n.slow() })
	best := -1
	total := 0.0
	for i, n := range nodes {
		weight := n.weight(near, nearDelay, now)
		skipsTurn := n.slow() && !n.trialDue(now)
		if weight == 0 || !n.available(now) || skipsTurn {
			continue
		}
		n.credit += weight
		total += weight
		if best < 0 || n.credit > nodes[best].credit {
			best = i
		}
	}
	if best < 0 {
		return -1
	}
	n := nodes[best]
	n.credit -= total
	if n.inFlight == 0 {
		n.progress = now
	}
	n.inFlight++
	return best
}

// available admits one query at a time to a node that has failed.
func (n *nodeLoad) available(now time.Time) bool {
	return n.backoff == 0 || n.inFlight == 0 && !now.Before(n.retryAt)
}

func (n *nodeLoad) checkSlow(limit time.Duration, now time.Time) {
	if n.delay(now) <= limit {
		n.slowSince = time.Time{}
	} else if !n.slow() {
		n.slowSince = now
	}
}

func (n *nodeLoad) slow() bool { return !n.slowSince.IsZero() }

// trialDue lets a node pause for as long as it has been slow, so that one long prompt does not cost it a second.
func (n *nodeLoad) trialDue(now time.Time) bool {
	return n.inFlight == 0 && now.Sub(n.progress) >= min(n.progress.Sub(n.slowSince), trialInterval)
}

// delay also counts the current silence, so that a frozen node is left before its first query times out.
func (n *nodeLoad) delay(now time.Time) time.Duration {
	usual := slices.Min(n.latencies[:])
	if n.inFlight == 0 {
		return usual
	}
	return max(usual, now.Sub(n.progress))
}

func medianDelay(nodes []*nodeLoad, now time.Time, counts func(*nodeLoad) bool) time.Duration {
	delays := make([]time.Duration, 0, 32)
	for _, n := range nodes {
		if n.available(now) && counts(n) {
			delays = append(delays, n.delay(now))
		}
	}
	if len(delays) == 0 {
		return 0
	}
	slices.Sort(delays)
	return delays[(len(delays)-1)/2]
}

// queryOutcome is what a query has shown about its node.
type queryOutcome int

// The outcomes.
const (
	outcomeInconclusive queryOutcome = iota
	outcomeResponded
	outcomeFailed
)

// Done ends a query that Pick began.
func (n *nodeLoad) Done(outcome queryOutcome, began, now time.Time) {
	n.inFlight--
	n.progress = now
	switch {
	case outcome == outcomeResponded:
		copy(n.latencies[1:], n.latencies[:])
		n.latencies[0] = now.Sub(began)
		n.backoff = 0
		n.boundDistance(n.latencies[0])
	case outcome == outcomeFailed && (n.backoff == 0 || !began.Before(n.retryAt)): // concurrent failures count once
		n.backoff = min(max(2*n.backoff, trialInterval), maxBackoff)
		n.retryAt = now.Add(n.backoff)
	}
}
