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

// maxMissing bounds the parts that are named; more are counted.
const maxMissing = 16

// maxNamed bounds the workers that are named for one stripe.
const maxNamed = 64

// Completeness says what the answers to a request may lack (promise 3). The zero value
// says that they are complete and current.
type Completeness struct {
	// Partial: a part of the cluster did not answer; Missing names it.
	Partial bool
	Missing []string
	// Stale: this node, or one that it asked, cannot prove that its map is current. MapAge
	// is how old that may be.
	Stale  bool
	MapAge time.Duration
}

// lacks collects what the answers to a request lack.
type lacks struct {
	missing []string
	more    int // beyond missing
	noOwner bool
	noSlot  bool
	by      string // node without a lease
	age     time.Duration
}

func (l *lacks) reset() { *l = lacks{missing: l.missing[:0]} }

func (l *lacks) add(text string) {
	switch {
	case slices.Contains(l.missing, text):
	case len(l.missing) < maxMissing:
		l.missing = append(l.missing, text)
	default:
		l.more++
	}
}

// stripes notes the stripes that no owner answered for, with their workers.
func (l *lacks) stripes(x *Searcher, plan *plan) {
	q := x.question.query
	if x.pending == shard.AllStripes && !plan.segment(q.Partition).striped {
		l.noOwner = true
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
		l.noOwner = true
		// Not bounded by maxMissing: clients need the workers, and there are few stripes.
		text := fmt.Sprintf("partition %d stripe %d (instances %s): %s", q.Partition, stripe, strings.Join(names, ", "), reasons(x.failures, shard.Stripe(stripe).Set()))
		if !slices.Contains(l.missing, text) && len(l.missing) < maxMissing+shard.Stripes {
			l.missing = append(l.missing, text)
		}
	}
}

// reasons says why the owners of some stripes did not answer.
func reasons(failures []failure, stripes shard.StripeSet) string {
	var why []string
	for _, f := range failures {
		if text := f.owner + ": " + f.why; f.stripes&stripes != 0 && !slices.Contains(why, text) {
			why = append(why, text)
		}
	}
	if len(why) == 0 {
		return "no ready owner"
	}
	return strings.Join(why, "; ")
}

// slots notes the slots of a segment that no owner asked could read.
func (l *lacks) slots(x *Searcher, v *state.View) {
	g, ok := v.Catalog.GroupByID(uint32(x.question.query.Group))
	if !ok {
		return // no rank of it is left
	}
	for _, slot := range x.open.list {
		h, live := g.Holder(uint32(slot))
		if !live || h.Life > x.pin || v.Catalog.Joining(g.ID, uint32(slot)) {
			continue // another life has it now, or it is not credited yet
		}
		l.noSlot = true
		l.add(fmt.Sprintf("instance %s rank %d in partition %d: no in-sync replica", h.Instance, h.Rank, x.question.query.Partition))
	}
}

// filling notes the slots whose sources had been taken over and not yet been filled when
// the first answer to the question was read, or were taken over since. Nothing is credited
// to them: they may lack stores that were acknowledged, and removals too.
func (l *lacks) filling(x *Searcher, v *state.View, out *slotSet) {
	g, ok := v.Catalog.GroupByID(uint32(x.question.query.Group))
	if !ok {
		return
	}
	for slot, h := range g.Unwhole(x.pin) {
		if !x.concerns(indexer.Slot(slot)) {
			continue
		}
		out.add(indexer.Slot(slot))
		if l.noSlot = true; len(l.missing) >= maxMissing {
			l.more++ // not worded: there may be thousands
		} else {
			l.add(fmt.Sprintf("instance %s rank %d: catching up after reassignment to another node", h.Instance, h.Rank))
		}
	}
}

func (l *lacks) stale(by string, age time.Duration) {
	if l.by == "" || age > l.age {
		l.by, l.age = by, age
	}
}

// checkLease marks the request stale unless this node's lease confirms the map at index.
func (x *Searcher) checkLease(index uint64) {
	if s := x.s; !s.lease.held(index) {
		x.lacks.stale(s.cfg.Name, s.lease.age(index))
	}
}

// Completeness ends the request and says what its answers lack. The error wraps ErrStale:
// the answers must not be given, because stale ones are to be refused.
func (x *Searcher) Completeness() (Completeness, error) {
	s, l := x.s, &x.lacks
	x.ctx = nil
	if x.mostOwners == 0 { // no read has checked the lease, as for a prompt shorter than a block
		x.checkLease(latest)
	}
	c := Completeness{Partial: len(l.missing) > 0 && !s.cfg.broken.whole, Stale: l.by != "", MapAge: l.age}
	if c.Partial {
		c.Missing = slices.Clone(l.missing)
		if l.more > 0 {
			c.Missing = append(c.Missing, fmt.Sprintf("and %d more", l.more))
		}
	}
	s.count.answered(l, c, x.mostOwners)
	if c.Stale && s.cfg.StaleReads == StaleRefuse {
		s.count.refused.Add(1)
		return c, fmt.Errorf("%w: node %s cannot confirm that its shard map is current; it may be %v old", ErrStale, l.by, l.age.Round(time.Millisecond))
	}
	return c, nil
}
