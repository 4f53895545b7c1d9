package search

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// maxMissing limits the ranks that Completeness.Missing names one by one. Further ones are only counted.
const maxMissing = 16

// shortfall accumulates the missing and stale parts of one request. It belongs to a Searcher. It holds no text,
// because a failover marks every response, and routers read none (see AppendMissing).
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
func (x *Searcher) Completeness() (indexer.Completeness, error) {
	c, err := x.Marks()
	if c.Partial {
		c.Missing = x.AppendMissing(nil)
	}
	return c, err
}

// Marks is Completeness without the text of Missing, which AppendMissing supplies on demand.
func (x *Searcher) Marks() (indexer.Completeness, error) {
	s := x.s
	l := &x.shortfall
	x.ctx = nil
	if x.mostOwners == 0 { // no read has checked the lease, as for a prompt shorter than a block
		x.checkLease(latest)
	}
	partial := len(l.partitions)+len(l.ranks) > 0
	c := indexer.Completeness{Partial: partial, Stale: l.staleNode != "", MapAge: l.age}
	x.counters().recordRequest(l, c, x.mostOwners, x.UsedTops())
	if c.Stale && s.cfg.StaleReads == StaleRefuse {
		return c, fmt.Errorf("%w: node %s cannot confirm that its shard map is current; it may be %v old",
			ErrStale, l.staleNode, l.age.Round(time.Millisecond))
	}
	return c, nil
}

const (
	// maxNamed limits the workers that are listed for one missing stripe.
	maxNamed = 64
	// maxReasonBytes limits the error text that is quoted in a response.
	maxReasonBytes = 200
)

// AppendMissing appends the entries of Completeness.Missing for the latest request. Their cost does not grow with
// the number of missing ranks.
func (x *Searcher) AppendMissing(dst []string) []string {
	l := &x.shortfall
	dst = slices.Grow(dst, len(l.ranks)+1)
	for i := range l.partitions {
		dst = l.partitions[i].appendText(dst, x.s.cfg.Deadline)
	}
	for _, r := range l.ranks {
		dst = append(dst, r.String())
	}
	if l.moreRanks > 0 {
		dst = append(dst, "and "+strconv.Itoa(l.moreRanks)+" more")
	}
	return dst
}

func (r missingRank) String() string {
	if r.cause == pausedAtOwner {
		return "any instance: " + SlowHandover
	}
	why := ": " + SlowHandover
	switch r.cause {
	case outOfSync:
		why = " in partition " + strconv.Itoa(int(r.partition)) + ": no in-sync replica"
	case catchingUp:
		why = ": catching up after reassignment to another node"
	}
	return "instance " + r.worker + " rank " + strconv.Itoa(int(r.rank)) + why
}

// appendText appends one entry for a whole partition, or else one for each stripe with its workers.
func (m *missingStripes) appendText(dst []string, deadline time.Duration) []string {
	partition := "partition " + strconv.Itoa(int(m.partition))
	if m.slots == nil {
		return append(dst, partition+": "+reasons(m.failures, m.stripes, deadline))
	}
	workers := m.slots.workers()
	why := ""
	var sameReasons shard.StripeSet
	for stripe := range shard.Stripe(shard.Stripes) {
		if !m.stripes.Has(stripe) {
			continue
		}
		if !sameReasons.Has(stripe) {
			why = reasons(m.failures, stripe.Set(), deadline)
			sameReasons = failedAlike(m.failures, stripe)
		}
		dst = append(dst, partition+" stripe "+strconv.Itoa(int(stripe))+" (instances "+workers[stripe]+"): "+why)
	}
	return dst
}

// failedAlike returns the stripes that have the same failures as one stripe.
func failedAlike(failures []failure, stripe shard.Stripe) shard.StripeSet {
	alike := shard.AllStripes
	for _, f := range failures {
		if f.stripes.Has(stripe) {
			alike &= f.stripes
		} else {
			alike &^= f.stripes
		}
	}
	return alike
}

// reasons formats the distinct failures that affect the given stripes.
func reasons(failures []failure, stripes shard.StripeSet, deadline time.Duration) string {
	var why []string
	for _, f := range failures {
		if f.stripes&stripes == 0 {
			continue
		}
		if text := f.owner + ": " + reason(f.err, deadline); !slices.Contains(why, text) {
			why = append(why, text)
		}
	}
	if len(why) == 0 {
		return "no ready owner"
	}
	return strings.Join(why, "; ")
}

func reason(err error, deadline time.Duration) string {
	if _, behind := errors.AsType[*behindError](err); !behind && errors.Is(err, context.DeadlineExceeded) {
		return "no answer within " + deadline.String()
	}
	text := err.Error()
	if len(text) > maxReasonBytes { // the text may come from another node
		text = text[:maxReasonBytes] + "..."
	}
	return text
}

// behindError means that this node has not reached a map index in time.
type behindError struct {
	node            string
	applied, wanted uint64
	cause           error
}

func (e *behindError) Error() string {
	return fmt.Sprintf("node %s has applied the log to %d, not to %d: %v", e.node, e.applied, e.wanted, e.cause)
}

func (e *behindError) Unwrap() error { return e.cause }

// rejection is an owner's response that it does not serve some stripes.
type rejection struct {
	status status
	index  uint64
}

func (r rejection) Error() string {
	if r.status == statusNotReady {
		return fmt.Sprintf("has not resynced the partition yet (map index %d)", r.index)
	}
	return fmt.Sprintf("is no owner (map index %d)", r.index)
}

// listWorkers implements slotTable.workers.
func listWorkers(g *catalog.Group, stripeBySlot []shard.StripeSet) *[shard.Stripes]string {
	type entry struct {
		worker string
		stripe int
	}
	listed := map[entry]bool{}
	var names [shard.Stripes][]string
	for slot, set := range stripeBySlot {
		h, _ := g.Holder(uint32(slot))
		e := entry{h.Worker, bits.TrailingZeros64(uint64(set))}
		if set != 0 && !listed[e] {
			listed[e] = true
			names[e.stripe] = append(names[e.stripe], e.worker)
		}
	}
	var out [shard.Stripes]string
	for stripe, list := range names {
		if len(list) > maxNamed {
			list = append(list[:maxNamed], fmt.Sprintf("and %d more", len(list)-maxNamed))
		}
		out[stripe] = strings.Join(list, ", ")
	}
	return &out
}
