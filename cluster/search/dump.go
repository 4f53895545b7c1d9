package search

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// errUnreadable is wrapped by DumpSlot's error when no owner can read some partition of the slot.
var errUnreadable = errors.New("not readable")

const (
	// dumpBatch is the maximum number of partitions per Peek. Their blocks are buffered until the
	// whole RPC has succeeded.
	dumpBatch = 32
	// dumpTimeout limits one Peek.
	dumpTimeout = 10 * time.Second
)

// DumpSlot calls visit for all blocks of one incarnation of a slot, reading each partition from any
// owner that can serve it. The extents of one partition form a consistent state. An error may follow
// some calls of visit. The dump ends without an error once the slot has another incarnation.
func (s *Search) DumpSlot(ctx context.Context, g indexer.GroupID, slot indexer.Slot, incarnation uint64, visit func(indexer.Extent) error) error {
	plan := s.plan()
	d := slotDump{s: s, ctx: ctx, group: g, slot: slot, incarnation: incarnation, visit: visit}
	// A slot that is not live has no stripe, so nothing is visited.
	d.stripe = plan.stripeOf(g, slot)
	d.only = func(yield func(indexer.Slot, uint64) bool) { yield(slot, incarnation) }
	var local []indexer.PartitionID
	for p := range indexer.PartitionID(len(plan.segments)) {
		if plan.segment(p).here&d.stripe == 0 {
			d.remaining = append(d.remaining, remotePartition{partition: p})
		} else {
			local = append(local, p)
		}
	}
	mark := s.deps.Owner.Mark()
	occupied, err := s.deps.Index.Occupied(ctx, g, slot, local)
	if err != nil {
		return err
	}
	for i, p := range local {
		if err := d.dumpLocal(p, occupied[i], mark); err != nil {
			return err
		}
	}
	for len(d.remaining) > 0 && d.isCurrent() {
		if err := d.fetchBatch(); err != nil {
			return err
		}
	}
	return nil
}

// slotDump is the state of one DumpSlot call. Only the calling goroutine uses it.
type slotDump struct {
	s           *Search
	ctx         context.Context
	group       indexer.GroupID
	slot        indexer.Slot
	incarnation uint64
	stripe      shard.StripeSet // the slot's stripe
	visit       func(indexer.Extent) error
	only        iter.Seq2[indexer.Slot, uint64] // yields only slot and incarnation, for Owner.Unreadable
	remaining   []remotePartition               // partitions to fetch from other owners
	buffered    []indexer.Extent                // extents that have been read but not yet validated
}

// remotePartition is a partition that must be fetched from another owner.
type remotePartition struct {
	partition indexer.PartitionID
	failed    []*peer  // owners whose Peek failed
	reasons   []string // failure messages, for the final error
	single    bool     // retry without batching, because another partition may have failed the batch
}

// dumpLocal dumps a partition from the local trees, or adds it to d.remaining if it is unreadable
// here. mark must have been taken before occupied was determined.
func (d *slotDump) dumpLocal(p indexer.PartitionID, occupied bool, mark uint64) error {
	d.buffered = d.buffered[:0]
	if occupied {
		mark = d.s.deps.Owner.Mark()
		if err := d.s.deps.Index.Dump(d.ctx, d.group, p, d.slot, d.buffer); err != nil {
			return fmt.Errorf("dump partition %d of slot %d: %w", p, d.slot, err)
		}
	}
	plan := d.s.plan() // after the trees were read
	unreadable := d.s.deps.Owner.Unreadable(nil, mark, plan.view.Index, d.group, p, d.only)
	movedAway := plan.segment(p).here&d.stripe == 0
	if movedAway || (len(unreadable) > 0 && d.isCurrent()) {
		d.remaining = append(d.remaining, remotePartition{partition: p, reasons: []string{d.s.cfg.Name + ": no in-sync replica"}})
		return nil
	}
	return d.flush()
}

// fetchBatch fetches the first remaining partition from one owner, with others that the owner also holds.
func (d *slotDump) fetchBatch() error {
	plan := d.s.plan()
	first := &d.remaining[0]
	owner := d.choose(plan, first)
	if owner == nil && !first.single {
		first.single = true
		first.failed = nil
		owner = d.choose(plan, first)
	}
	if owner == nil {
		return fmt.Errorf("partition %d of slot %d: %w: %s", first.partition, d.slot, errUnreadable,
			strings.Join(append(first.reasons, "no other ready owner"), "; "))
	}
	parts := d.batchFor(plan, owner)
	d.buffered = d.buffered[:0]
	ctx, cancel := context.WithTimeout(d.ctx, dumpTimeout)
	err := d.s.deps.Peek(ctx, owner.name, d.group, d.slot, d.incarnation, parts, func(_ indexer.PartitionID, x indexer.Extent) error {
		return d.buffer(x)
	})
	cancel()
	if err == nil {
		d.remaining = slices.DeleteFunc(d.remaining, func(w remotePartition) bool { return slices.Contains(parts, w.partition) })
		return d.flush()
	}
	if ended := d.ctx.Err(); ended != nil {
		return ended
	}
	d.recordFailure(owner, parts, err)
	return nil
}

// batchFor returns the first remaining partition, and those that can be fetched from its owner in the same RPC.
func (d *slotDump) batchFor(plan *plan, owner *peer) []indexer.PartitionID {
	first := &d.remaining[0]
	parts := []indexer.PartitionID{first.partition}
	if first.single {
		return parts
	}
	for i := 1; i < len(d.remaining) && len(parts) < dumpBatch; i++ {
		w := &d.remaining[i]
		if !w.single && !slices.Contains(w.failed, owner) && slices.Contains(d.owners(plan, w), owner) {
			parts = append(parts, w.partition)
		}
	}
	return parts
}

func (d *slotDump) recordFailure(owner *peer, parts []indexer.PartitionID, err error) {
	for i := range d.remaining {
		if w := &d.remaining[i]; slices.Contains(parts, w.partition) {
			w.failed = append(w.failed, owner)
			if text := fmt.Sprintf("%s: %v", owner.name, err); !slices.Contains(w.reasons, text) {
				w.reasons = append(w.reasons, text)
			}
		}
	}
}

// owners returns the other ready owners of the slot's stripe.
func (d *slotDump) owners(plan *plan, w *remotePartition) (out []*peer) {
	for _, o := range plan.segment(w.partition).others {
		if o.stripes&d.stripe != 0 {
			out = append(out, o.peer)
		}
	}
	return out
}

// choose returns an owner that has not failed for w, preferably a live one, or nil.
func (d *slotDump) choose(plan *plan, w *remotePartition) (best *peer) {
	for _, o := range d.owners(plan, w) {
		if !slices.Contains(w.failed, o) && (best == nil || d.s.deps.Alive(o.name)) {
			best = o
		}
	}
	return best
}

// buffer saves an extent. It clones the slices, which the producer reuses, and drops the unneeded path.
func (d *slotDump) buffer(x indexer.Extent) error {
	x.Path = nil
	x.Locals = slices.Clone(x.Locals)
	x.Engines = slices.Clone(x.Engines)
	d.buffered = append(d.buffered, x)
	return nil
}

// isCurrent reports whether the slot still belongs to the requested incarnation.
func (d *slotDump) isCurrent() bool {
	group, ok := d.s.deps.View().Catalog.GroupByID(uint32(d.group))
	if !ok {
		return false
	}
	h, _ := group.Holder(uint32(d.slot))
	return h.Incarnation == d.incarnation
}

// flush visits the buffered extents, unless the slot's incarnation has changed during the read.
func (d *slotDump) flush() error {
	if len(d.buffered) == 0 || !d.isCurrent() {
		return nil
	}
	for _, x := range d.buffered {
		if err := d.visit(x); err != nil {
			return err
		}
	}
	return nil
}
