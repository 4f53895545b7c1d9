package dump

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer/budget"
)

const (
	// indexBytes and ingestBytes estimate the memory of a block in a replica and in a translator.
	indexBytes  = 19
	ingestBytes = 17
	// heapBytes is what a block of a Cache counts in the budget, which includes space for garbage.
	heapBytes = BlockBytes * 3 / 2
	// calmFor is how long all nodes must have had free memory before a dump is requested for dropped blocks. One
	// observation is not enough, because a node that keeps dropping has free memory for a moment after each round.
	calmFor = 10 * time.Second
	// While memory is full, a loop requests at most one block of a dump per demandPace.
	demandPace = time.Microsecond
	// DemandEvery is the minimum delay between two such requests of one rank.
	DemandEvery = 3 * time.Second
)

// Headroom decides whether a dump may bring back the blocks that a memory limit has dropped. Without enough free
// memory, they would only displace other blocks. Headroom has no I/O or clock.
type Headroom struct {
	self           budget.Usage
	owners         []budget.Usage
	observed, calm time.Time // the latest observation, and since when each has shown free memory
	nextDemand     time.Time // see GrantsDemand
}

// Observe records the usage of this node and of the other owners. known is false if some owner's is missing.
func (r *Headroom) Observe(now time.Time, self budget.Usage, owners []budget.Usage, known bool) {
	r.self = self
	r.owners = owners
	if !known || r.Fill() >= budget.FullUtilization || now.Sub(r.observed) > calmFor {
		r.calm = now
	}
	r.observed = now
}

// Fill returns the highest memory utilization among this node and the other owners.
func (r *Headroom) Fill() float64 {
	fill := r.self.Utilization()
	for _, u := range r.owners {
		fill = max(fill, u.Utilization())
	}
	return fill
}

// Fits reports whether the index can gain that many blocks without making any node full. It assumes the worst case, in
// which each owner gets all the blocks.
func (r *Headroom) Fits(blocks uint64) bool {
	n := int64(blocks)
	return r.self.With(n*indexBytes, n*ingestBytes).Level() != budget.Full &&
		!slices.ContainsFunc(r.owners, func(u budget.Usage) bool { return u.With(n*indexBytes, 0).Level() == budget.Full })
}

// Invites reports whether to request a dump of size blocks, of which the index lacks the number lacking. The nodes must
// have had free memory for calmFor, and must have space for the dump and the lacking blocks together.
func (r *Headroom) Invites(size, lacking uint64) bool {
	during := *r
	during.self = r.self.With(0, int64(size*heapBytes))
	return r.observed.Sub(r.calm) >= calmFor && size*BlockBytes <= largest(r.self) && during.Fits(lacking)
}

// GrantsDemand reports whether to request a dump of size blocks for a Demand, although the demanded blocks will
// displace others. If so, it delays the next such request in proportion to size.
func (r *Headroom) GrantsDemand(size uint64) bool {
	if r.observed.Before(r.nextDemand) || size*BlockBytes > largest(r.self) {
		return false
	}
	if saved := r.observed.Add(-time.Second); r.nextDemand.Before(saved) { // ranks ask about once a second
		r.nextDemand = saved
	}
	r.nextDemand = r.nextDemand.Add(time.Duration(size) * demandPace)
	return true
}
