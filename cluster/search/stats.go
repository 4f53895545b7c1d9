package search

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/metric"
)

// counters holds the totals since New. Stats documents them.
type counters struct {
	local, calls, served                    atomic.Uint64
	servedBehind, servedNotOwner, malformed atomic.Uint64
	hedges, hedgesWon, replans              atomic.Uint64
	timeouts, cancelled, down, notOwner     atomic.Uint64
	behind, bad, unreadable                 atomic.Uint64
	partialPartition, partialSlots          atomic.Uint64
	stale, requests                         atomic.Uint64
	leaseRenewals, leaseFailed              atomic.Uint64
	owners, topsUsed                        atomic.Uint64
	byOwners                                [len(ownerBounds) + 1]atomic.Uint64 // requests, by bucket
}

// countersFor returns where a request is counted.
func (s *Search) countersFor(uncounted bool) *counters {
	if uncounted {
		return &s.discarded
	}
	return &s.count
}

func (x *Searcher) counters() *counters { return x.s.countersFor(x.uncounted) }

// failed counts an RPC that ended without a response.
func (c *counters) failed(err error) {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		c.timeouts.Add(1)
	case errors.Is(err, context.Canceled):
		c.cancelled.Add(1)
	default:
		c.down.Add(1)
	}
}

func (c *counters) recordRequest(l *shortfall, a indexer.Completeness, owners int, usedTops bool) {
	c.requests.Add(1)
	if owners > 0 || usedTops {
		bucket, _ := slices.BinarySearch(ownerBounds[:], owners)
		c.byOwners[bucket].Add(1)
		c.owners.Add(uint64(owners))
	}
	if len(l.partitions) > 0 {
		c.partialPartition.Add(1)
	}
	if len(l.ranks) > 0 {
		c.partialSlots.Add(1)
	}
	if a.Stale {
		c.stale.Add(1)
	}
}

// Stats holds a Search's counters since New and the state of its lease.
type Stats struct {
	Requests uint64 // requests completed on this node
	Local    uint64 // reads that the local trees served for this node's own requests
	Calls    uint64 // RPCs sent to other owners
	TopsUsed uint64 // owners' responses that were taken from their tops
	Served   uint64 // RPCs received from other nodes
	Hedges   uint64 // RPCs sent because an earlier one was slow
	// HedgesWon counts the hedges that responded before the original RPC.
	HedgesWon uint64
	Replans   uint64 // rejections by an owner that had a later shard map
	// Failed counts outgoing RPCs without a usable response, by reason: timeout, cancelled (the client
	// left), error, not_owner, behind, malformed.
	Failed map[string]uint64
	// ServedFailed counts incoming RPCs that were rejected, by reason: behind, not_owner, malformed.
	ServedFailed map[string]uint64
	// Unreadable counts slots that the first owner to respond could not read.
	Unreadable uint64
	// Partial counts requests by what was missing: partition, slots.
	Partial map[string]uint64
	Stale   uint64 // requests whose shard map was not confirmed
	Refused uint64 // stale requests that were refused
	// LeaseHeld is true if the shard map is confirmed. MapAge is an upper bound on its age.
	LeaseHeld   bool
	MapAge      time.Duration
	LeaseFailed uint64        // renewals that failed
	HedgeDelay  time.Duration // the current delay before hedging
	// OwnersPerQuery is the mean number of owners asked, including this node.
	OwnersPerQuery float64
}

// Stats returns the current counters. It is safe to call at any time.
func (s *Search) Stats() Stats {
	c := &s.count
	requests := uint64(0)
	for i := range c.byOwners {
		requests += c.byOwners[i].Load()
	}
	// Both come from one load, because their difference is exported as a counter.
	stale := c.stale.Load()
	refused := uint64(0)
	if s.cfg.StaleReads == StaleRefuse {
		refused = stale
	}
	return Stats{
		OwnersPerQuery: float64(c.owners.Load()) / float64(max(requests, 1)),
		Requests:       c.requests.Load(),
		Local:          c.local.Load(),
		Calls:          c.calls.Load(),
		TopsUsed:       c.topsUsed.Load(),
		Served:         c.served.Load(),
		Hedges:         c.hedges.Load(),
		HedgesWon:      c.hedgesWon.Load(),
		Replans:        c.replans.Load(),
		Failed: map[string]uint64{
			"timeout":   c.timeouts.Load(),
			"cancelled": c.cancelled.Load(),
			"error":     c.down.Load(),
			"not_owner": c.notOwner.Load(),
			"behind":    c.behind.Load(),
			"malformed": c.bad.Load(),
		},
		ServedFailed: map[string]uint64{"behind": c.servedBehind.Load(), "not_owner": c.servedNotOwner.Load(), "malformed": c.malformed.Load()},
		Unreadable:   c.unreadable.Load(),
		Partial:      map[string]uint64{"partition": c.partialPartition.Load(), "slots": c.partialSlots.Load()},
		Stale:        stale,
		Refused:      refused,
		LeaseHeld:    s.lease.held(latest),
		MapAge:       s.lease.age(latest),
		LeaseFailed:  c.leaseFailed.Load(),
		HedgeDelay:   s.pacer.delay(),
	}
}

// ownerBounds are the upper bounds of the histogram of owners per request.
var ownerBounds = [...]int{1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 64}

// CollectMetrics implements metric.Source.
func (s *Search) CollectMetrics(out metric.Sink) {
	cumulative := map[float64]uint64{}
	count := uint64(0)
	for i := range s.count.byOwners {
		count += s.count.byOwners[i].Load()
		if i < len(ownerBounds) {
			cumulative[float64(ownerBounds[i])] = count
		}
	}
	out.Histogram("kvcluster_query_owners", "Owners asked per query, including this node, hedges and retries.",
		count, float64(s.count.owners.Load()), cumulative)
	out.Counter("kvcluster_query_rpcs_total", "RPCs sent for queries.", s.count.calls.Load())
	out.Counter("kvcluster_query_tops_used_total", "RPCs that owners' tops have saved.", s.count.topsUsed.Load())
	out.Gauge("kvcluster_query_tops_bytes", "Memory of tops.", float64(s.tops.bytes()))
}

// UnreadableSlots counts the live slots that a read on this node would report as out of sync
// in some partition that the node serves (rule Q5).
func (s *Search) UnreadableSlots() (n int) {
	const now = math.MaxUint64 // a mark that no change follows
	plan := s.plan()
	view := plan.view
	for _, g := range view.Catalog.Groups() {
		group := indexer.GroupID(g.ID)
		table := plan.slots(group)
		var unreadable indexer.SlotSet
		for p, segment := range plan.segments {
			if segment.here != 0 {
				s.deps.Owner.UnreadableOf(&unreadable, now, view.Index, group, indexer.PartitionID(p), table.slotsIn(segment.here), table.incarnations)
			}
		}
		n += unreadable.Len()
	}
	return n
}
