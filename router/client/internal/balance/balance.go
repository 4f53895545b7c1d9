// Package balance chooses the node for each query. It is pure, and its caller serializes all calls.
//
// Nodes take turns in proportion to their weights. Choosing the fastest node instead would turn small differences
// in distance into large differences in load. A node loses its turns only while it is far slower than the median,
// so at least half of the nodes always share the load, or for a while after it has failed.
package balance

import (
	"slices"
	"time"
)

const (
	// A node is slow if its delay exceeds slowFactor times the median by slowMargin, which covers another zone.
	slowFactor = 3
	slowMargin = 5 * time.Millisecond
	// trialInterval separates the queries that show whether a slow node has recovered. It is also the first backoff.
	trialInterval = time.Second
	maxBackoff    = 16 * time.Second
)

// Node is the record of one node's queries.
type Node struct {
	Weight float64 // above 0

	credit    float64          // of the smooth weighted round robin
	latencies [3]time.Duration // of the latest responses; their minimum ignores a long prompt or a short pause
	inFlight  int
	progress  time.Time     // when a query last ended, or began at the idle node
	backoff   time.Duration // 0 unless the latest result was a failure
	retryAt   time.Time
}

// Pick returns the index of the node for a query, or -1 if all are backing off. Call Done on it when the query ends.
func Pick(nodes []*Node, now time.Time) int {
	limit := slowFactor*medianDelay(nodes, now) + slowMargin
	best := -1
	total := 0.0
	for i, n := range nodes {
		if !n.available(now) || n.delay(now) > limit && !n.trialDue(now) {
			continue
		}
		n.credit += n.Weight
		total += n.Weight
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
func (n *Node) available(now time.Time) bool {
	return n.backoff == 0 || n.inFlight == 0 && !now.Before(n.retryAt)
}

func (n *Node) trialDue(now time.Time) bool {
	return n.inFlight == 0 && now.Sub(n.progress) >= trialInterval
}

// delay also counts the current silence, so that a frozen node is left before its first query times out.
func (n *Node) delay(now time.Time) time.Duration {
	usual := slices.Min(n.latencies[:])
	if n.inFlight == 0 {
		return usual
	}
	return max(usual, now.Sub(n.progress))
}

func medianDelay(nodes []*Node, now time.Time) time.Duration {
	delays := make([]time.Duration, 0, 32)
	for _, n := range nodes {
		if n.available(now) {
			delays = append(delays, n.delay(now))
		}
	}
	if len(delays) == 0 {
		return 0
	}
	slices.Sort(delays)
	return delays[(len(delays)-1)/2]
}

// Outcome is what a query has shown about its node.
type Outcome int

// The outcomes.
const (
	Inconclusive Outcome = iota
	Responded
	Failed
)

// Done ends a query that Pick began.
func (n *Node) Done(outcome Outcome, began, now time.Time) {
	n.inFlight--
	n.progress = now
	switch {
	case outcome == Responded:
		copy(n.latencies[1:], n.latencies[:])
		n.latencies[0] = now.Sub(began)
		n.backoff = 0
	case outcome == Failed && (n.backoff == 0 || !began.Before(n.retryAt)): // concurrent failures count once
		n.backoff = min(max(2*n.backoff, trialInterval), maxBackoff)
		n.retryAt = now.Add(n.backoff)
	}
}
