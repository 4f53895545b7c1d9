package search

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// maxMissing limits the ranks that Completeness.Missing names one by one. Further ones are only counted.
const maxMissing = 16

// Completeness describes what a request's results may lack (guarantee 3). The zero value means that
// they are complete and current.
type Completeness struct {
	// Partial is set if some data is missing. Missing describes each part.
	Partial bool
	Missing []string
	// Stale is set if this node or a contributing owner cannot confirm its shard map. MapAge is then an
	// upper bound on the age of that map.
	Stale  bool
	MapAge time.Duration
}

// shortfall accumulates the missing and stale parts of one request. It belongs to a Searcher. It holds no text,
// because a failover marks every response, and routers read none (missing.go).
type shortfall struct {
	partitions []missingStripes
	ranks      []missingRank // distinct; at most maxMissing
	moreRanks  int           // the number omitted from ranks
	staleNode  string        // the node without a lease that has the oldest shard map; empty if none
	age        time.Duration // upper bound on the age of staleNode's shard map
}

// missingStripes are stripes of one partition that no owner supplied.
type missingStripes struct {
	partition indexer.PartitionID
	stripes   shard.StripeSet
	slots     *slotTable // nil if the partition is not striped
	failures  []failure
}

// missingRank is a rank whose score is absent or may be wrong.
type missingRank struct {
	cause     cause
	rank      uint32
	partition indexer.PartitionID // only for outOfSync
	worker    string
}

type cause uint8

const (
	outOfSync cause = iota
	catchingUp
	paused
	pausedAtOwner // the owner does not say which rank
)

func (l *shortfall) reset() {
	clear(l.partitions)
	*l = shortfall{partitions: l.partitions[:0], ranks: l.ranks[:0]}
}

// full reports whether further ranks are only counted.
func (l *shortfall) full() bool { return len(l.ranks) == maxMissing }

func (l *shortfall) add(r missingRank) {
	switch {
	case l.full():
		l.moreRanks++
	case !slices.Contains(l.ranks, r):
		l.ranks = append(l.ranks, r)
	}
}

// addStripes records the stripes that no owner supplied, unless they have no workers.
func (l *shortfall) addStripes(x *Searcher, plan *plan) {
	q := x.req.query
	m := missingStripes{partition: q.Partition, stripes: x.pending}
	if x.pending != shard.AllStripes || plan.segment(q.Partition).striped {
		if x.pending == 0 {
			return
		}
		m.slots = plan.slots(q.Group)
		m.stripes &= m.slots.occupied
	}
	for _, earlier := range l.partitions {
		if earlier.partition == m.partition {
			m.stripes &^= earlier.stripes
		}
	}
	if m.stripes != 0 {
		m.failures = slices.Clone(x.failures)
		l.partitions = append(l.partitions, m)
	}
}

// addSlots records the slots that were unreadable at every owner that responded.
func (l *shortfall) addSlots(x *Searcher, v *state.View) {
	g, ok := v.Catalog.GroupByID(uint32(x.req.query.Group))
	if !ok {
		return // the group has no ranks left
	}
	for slot := range x.unread.All {
		h, live := g.Holder(uint32(slot))
		if !live || h.Incarnation > x.pin || h.Whole > x.pin {
			continue // the slot is retired or reused, or addCatchingUp records it
		}
		if !g.Joining(uint32(slot)) { // otherwise it is not credited yet
			l.add(missingRank{cause: outOfSync, worker: h.Worker, rank: h.Rank, partition: x.req.query.Partition})
		}
	}
}

// addCatchingUp records the slots that were catching up after reassignment at the pin, or have been
// reassigned since, and adds them to out. The caller must not credit them, because their replicas may
// lack acknowledged stores and removals.
func (l *shortfall) addCatchingUp(x *Searcher, v *state.View, out *indexer.SlotSet) {
	g, ok := v.Catalog.GroupByID(uint32(x.req.query.Group))
	if !ok {
		return
	}
	for slot, h := range g.Unwhole(x.pin) {
		if !x.req.concerns(indexer.Slot(slot)) {
			continue
		}
		out.Add(indexer.Slot(slot))
		if l.full() {
			l.moreRanks++
		} else {
			l.add(missingRank{cause: catchingUp, worker: h.Worker, rank: h.Rank})
		}
	}
}

func (l *shortfall) markStale(by string, age time.Duration) {
	if l.staleNode == "" || age > l.age {
		l.staleNode = by
		l.age = age
	}
}

// checkLease marks the request stale unless this node's lease confirms the map at index.
func (x *Searcher) checkLease(index uint64) {
	if s := x.s; !s.lease.held(index) {
		x.shortfall.markStale(s.cfg.Name, s.lease.age(index))
	}
}

// Completeness ends the request and reports what its results lack. If they are stale under
// StaleRefuse, it returns an error that wraps ErrStale, and the caller must discard them.
func (x *Searcher) Completeness() (Completeness, error) {
	c, err := x.Marks()
	if c.Partial {
		c.Missing = x.AppendMissing(nil)
	}
	return c, err
}

// Marks is Completeness without the text of Missing, which AppendMissing supplies on demand.
func (x *Searcher) Marks() (Completeness, error) {
	s := x.s
	l := &x.shortfall
	x.ctx = nil
	if x.mostOwners == 0 { // no read has checked the lease, as for a prompt shorter than a block
		x.checkLease(latest)
	}
	partial := len(l.partitions)+len(l.ranks) > 0
	c := Completeness{Partial: partial, Stale: l.staleNode != "", MapAge: l.age}
	x.counters().recordRequest(l, c, x.mostOwners)
	if c.Stale && s.cfg.StaleReads == StaleRefuse {
		return c, fmt.Errorf("%w: node %s cannot confirm that its shard map is current; it may be %v old",
			ErrStale, l.staleNode, l.age.Round(time.Millisecond))
	}
	return c, nil
}
