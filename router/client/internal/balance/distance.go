package balance

import (
	"slices"
	"time"
)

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
	if n.OtherZone {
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
		return n.Weight
	}
	part := float64(maxRestraint-n.restraint) / maxRestraint
	return n.Weight * part * part
}

// Probed records the round trip of a request that costs the node nothing. n is one of nodes.
//
// A far node gains weight if it was quicker than the near nodes, and otherwise loses some.
// It thus takes queries until the wait at the near nodes is about as long as the way to it.
func (n *nodeLoad) Probed(roundTrip time.Duration, nodes []*nodeLoad) {
	roundTrip += n.detour()
	if n.distance == 0 {
		if n.OtherZone { // that is no measurement, so it needs no small steps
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
