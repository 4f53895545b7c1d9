package search

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// maxMissing limits the entries in Completeness.Missing. Further entries are only counted.
const maxMissing = 16

// maxNamed limits the workers that are listed for one missing stripe.
const maxNamed = 64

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

// shortfall accumulates the missing and stale parts of one request. It belongs to a Searcher.
type shortfall struct {
	missing          []string      // distinct entries for Completeness.Missing
	more             int           // number of entries omitted from missing
	missingPartition bool          // no owner supplied some partition or stripe
	missingSlots     bool          // some slot is unreadable, catching up or paused
	staleNode        string        // the node without a lease that has the oldest shard map; empty if none
	age              time.Duration // upper bound on the age of staleNode's shard map
}

func (l *shortfall) reset() { *l = shortfall{missing: l.missing[:0]} }

func (l *shortfall) add(text string) {
	switch {
	case slices.Contains(l.missing, text):
	case len(l.missing) < maxMissing:
		l.missing = append(l.missing, text)
	default:
		l.more++
	}
}

// addStripes records the stripes that no owner supplied. In a striped partition it lists their workers.
func (l *shortfall) addStripes(x *Searcher, plan *plan) {
	q := x.req.query
	if x.pending == shard.AllStripes && !plan.segment(q.Partition).striped {
		l.missingPartition = true
		l.add(fmt.Sprintf("partition %d: %s", q.Partition, reasons(x.failures, x.pending)))
		return
	}
	if x.pending == 0 {
		return
	}
	var workers [shard.Stripes][]string
	for _, src := range plan.view.Catalog.Sources() {
		stripe := plan.view.SourceStripe(src.ID)
		if src.Group.ID == uint32(q.Group) && x.pending.Has(stripe) && !slices.Contains(workers[stripe], src.Instance) {
			workers[stripe] = append(workers[stripe], src.Instance)
		}
	}
	for stripe, names := range workers {
		if len(names) == 0 {
			continue
		}
		if len(names) > maxNamed {
			names = append(names[:maxNamed], fmt.Sprintf("and %d more", len(names)-maxNamed))
		}
		l.missingPartition = true
		// Not bounded by maxMissing: clients need the workers, and there are few stripes.
		why := reasons(x.failures, shard.Stripe(stripe).Set())
		text := fmt.Sprintf("partition %d stripe %d (instances %s): %s", q.Partition, stripe, strings.Join(names, ", "), why)
		if !slices.Contains(l.missing, text) && len(l.missing) < maxMissing+shard.Stripes {
			l.missing = append(l.missing, text)
		}
	}
}

// reasons formats the distinct failures that affect the given stripes.
func reasons(failures []failure, stripes shard.StripeSet) string {
	var why []string
	for _, f := range failures {
		if text := f.owner + ": " + f.reason; f.stripes&stripes != 0 && !slices.Contains(why, text) {
			why = append(why, text)
		}
	}
	if len(why) == 0 {
		return "no ready owner"
	}
	return strings.Join(why, "; ")
}

// addSlots records the slots that were unreadable at every owner that responded.
func (l *shortfall) addSlots(x *Searcher, v *state.View) {
	g, ok := v.Catalog.GroupByID(uint32(x.req.query.Group))
	if !ok {
		return // the group has no ranks left
	}
	for _, slot := range x.unread.list {
		h, live := g.Holder(uint32(slot))
		if !live || h.Life > x.pin || v.Catalog.Joining(g.ID, uint32(slot)) {
			continue // the slot is retired or reused, or its worker is joining and not credited yet
		}
		l.missingSlots = true
		l.add(fmt.Sprintf("instance %s rank %d in partition %d: no in-sync replica", h.Instance, h.Rank, x.req.query.Partition))
	}
}

// addCatchingUp records the slots that were catching up after reassignment at the pin, or have been
// reassigned since, and adds them to out. The caller must not credit them, because their replicas may
// lack acknowledged stores and removals.
func (l *shortfall) addCatchingUp(x *Searcher, v *state.View, out *slotSet) {
	g, ok := v.Catalog.GroupByID(uint32(x.req.query.Group))
	if !ok {
		return
	}
	for slot, h := range g.Unwhole(x.pin) {
		if !x.req.concerns(indexer.Slot(slot)) {
			continue
		}
		out.add(indexer.Slot(slot))
		l.missingSlots = true
		if len(l.missing) >= maxMissing {
			l.more++ // skip formatting: there may be thousands
		} else {
			l.add(fmt.Sprintf("instance %s rank %d: catching up after reassignment to another node", h.Instance, h.Rank))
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
	s := x.s
	l := &x.shortfall
	x.ctx = nil
	if x.mostOwners == 0 { // no read has checked the lease, as for a prompt shorter than a block
		x.checkLease(latest)
	}
	c := Completeness{Partial: len(l.missing) > 0 && !s.cfg.broken.whole, Stale: l.staleNode != "", MapAge: l.age}
	if c.Partial {
		c.Missing = slices.Clone(l.missing)
		if l.more > 0 {
			c.Missing = append(c.Missing, fmt.Sprintf("and %d more", l.more))
		}
	}
	s.count.recordRequest(l, c, x.mostOwners)
	if c.Stale && s.cfg.StaleReads == StaleRefuse {
		return c, fmt.Errorf("%w: node %s cannot confirm that its shard map is current; it may be %v old",
			ErrStale, l.staleNode, l.age.Round(time.Millisecond))
	}
	return c, nil
}
