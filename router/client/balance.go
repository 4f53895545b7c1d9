package client

import (
	"slices"
	"time"
)

// The functions of this file choose the node for each query. They are pure, and spreader.mu serializes all calls.
//
// The near nodes take turns in proportion to their weights. Choosing the fastest node instead would turn small
// differences in distance into large differences in load. Far nodes get turns while the near ones are busy. If no
// near node is usable, the next nearest take their place.
//
// A near owner of the query's partition goes out of turn, which saves an RPC. It pays for that with a later turn, so
// the shares stay the same however unequal the partitions' popularity is.
//
// A node loses its turns while it is far slower than the median, or for a while after it has failed.

const (
	// A node is slow if its delay exceeds slowFactor times the median by slowMargin.
	slowFactor = 3
	slowMargin = 5 * time.Millisecond
	// trialInterval is the longest pause between the queries that show whether a slow node has recovered. It is also
	// the first backoff.
	trialInterval = time.Second
	maxBackoff    = 16 * time.Second
	// maxLead is how many queries an owner may be ahead of the node whose turn it is.
	maxLead = 32
)

// nodeLoad is the record of one node's queries and probes.
type nodeLoad struct {
	name         string
	listedWeight float64 // above 0
	otherZone    bool    // it is known to be outside the client's zone

	credit    float64          // of the smooth weighted round robin
	latencies [3]time.Duration // of the latest responses; their minimum ignores a long prompt or a short pause
	inFlight  int
	progress  time.Time     // when a query last ended, or began at the idle node
	backoff   time.Duration // 0 unless the latest result was a failure
	retryAt   time.Time
	slowSince time.Time // zero unless it was slow at the latest pickNode

	roundTrips [probeWindow]time.Duration // of the latest probes, the newest first
	distance   time.Duration              // their minimum; 0 before the first
	restraint  int                        // 0 to maxRestraint; it lowers the weight while the node is far
}

// pickNode returns the index of the node for a query, or -1 if all are backing off. Call done on it when the query ends.
// owners names the nodes that would need no RPC.
func pickNode(nodes []*nodeLoad, owners []string, now time.Time) int {
	limit := slowFactor*medianDelay(nodes, now, func(*nodeLoad) bool { return true }) + slowMargin
	for _, n := range nodes {
		n.checkSlow(limit, now)
	}
	near := nearLimit(nodes, func(n *nodeLoad) bool { return n.available(now) && !n.slow() })
	nearDelay := medianDelay(nodes, now, func(n *nodeLoad) bool { return n.distance <= near && !n.slow() })
	best := -1
	owner := -1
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
		preferred := n.distance <= near && !n.slow() && slices.Contains(owners, n.name)
		if preferred && (owner < 0 || n.credit > nodes[owner].credit) {
			owner = i
		}
	}
	if best < 0 {
		return -1
	}
	if owner >= 0 && nodes[best].credit-nodes[owner].credit <= maxLead*total {
		best = owner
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

// done ends a query that pickNode began.
func (n *nodeLoad) done(outcome queryOutcome, began, now time.Time) {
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

// Distance is measured by probes, because a query's latency also depends on its prompt and on the node's own RPCs.
// The shortest recent round trip shows the network, and the latest one also shows the node's queue.
const (
	probeWindow = 8
	// A node is near if its distance exceeds the shortest by at most nearMargin and a quarter. Machines of one
	// network differ by less.
	nearMargin = time.Millisecond
	// maxRestraint is the number of probes in which a far node goes from its full weight to none. Small steps keep
	// many routers from leaving and returning together, and make a wrong distance harmless for some seconds.
	maxRestraint = 8
	// zoneDetour is added to the round trips to another zone, which makes its nodes far however quick the network is.
	zoneDetour = 2 * nearMargin
)

func (n *nodeLoad) detour() time.Duration {
	if n.otherZone {
		return zoneDetour
	}
	return 0
}

// nearLimit returns the greatest distance that is near, compared with the nodes that count.
func nearLimit(nodes []*nodeLoad, counts func(*nodeLoad) bool) time.Duration {
	shortest := time.Duration(-1)
	for _, n := range nodes {
		if counts(n) && (shortest < 0 || n.distance < shortest) {
			shortest = n.distance
		}
	}
	return shortest + shortest/4 + nearMargin
}

// weight gives a far node its full weight while its queries are clearly quicker, because probes are too rare for a
// sudden load. Otherwise it squares the node's part, so that a few late probes move almost no queries.
func (n *nodeLoad) weight(near, nearDelay time.Duration, now time.Time) float64 {
	if n.distance <= near || n.delay(now)+slowMargin < nearDelay {
		return n.listedWeight
	}
	part := float64(maxRestraint-n.restraint) / maxRestraint
	return n.listedWeight * part * part
}

// probed records the round trip of a request that costs the node nothing. n is one of nodes.
//
// A far node gains weight if it was quicker than the near nodes, and otherwise loses some.
// It thus takes queries until the wait at the near nodes is about as long as the way to it.
func (n *nodeLoad) probed(roundTrip time.Duration, nodes []*nodeLoad) {
	roundTrip += n.detour()
	if n.distance == 0 {
		if n.otherZone { // that is no measurement, so it needs no small steps
			n.restraint = maxRestraint
		}
		n.roundTrips = [probeWindow]time.Duration(slices.Repeat([]time.Duration{roundTrip}, probeWindow))
	}
	copy(n.roundTrips[1:], n.roundTrips[:])
	n.roundTrips[0] = roundTrip
	n.distance = slices.Min(n.roundTrips[:])

	near := nearLimit(nodes, func(*nodeLoad) bool { return true })
	if n.distance <= near || roundTrip < medianRoundTrip(nodes, near) {
		n.restraint = max(n.restraint-1, 0)
	} else {
		n.restraint = min(n.restraint+1, maxRestraint)
	}
}

// boundDistance corrects the probes by a query that was quicker than all of them.
func (n *nodeLoad) boundDistance(latency time.Duration) {
	latency += n.detour()
	if latency < n.distance {
		n.distance = latency
		n.roundTrips[1] = latency // the latest probe must stay
	}
}

// medianRoundTrip returns the median of the latest probes of the near nodes. There is at least one.
func medianRoundTrip(nodes []*nodeLoad, near time.Duration) time.Duration {
	latest := make([]time.Duration, 0, 32)
	for _, n := range nodes {
		if n.distance <= near {
			latest = append(latest, n.roundTrips[0])
		}
	}
	slices.Sort(latest)
	return latest[(len(latest)-1)/2]
}
