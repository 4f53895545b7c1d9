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

	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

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
