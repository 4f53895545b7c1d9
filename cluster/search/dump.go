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

// ErrUnreadable is wrapped by the errors of DumpSlot: a part of the slot cannot be read at
// any owner.
var ErrUnreadable = errors.New("not readable")

const (
	// dumpBatch is how many partitions are asked of one owner at once: their content is
	// kept until the whole answer is known to be good.
	dumpBatch = 32
	// dumpTimeout bounds one such question.
	dumpTimeout = 10 * time.Second
)

// DumpSlot calls visit for everything that a life holds in its slot, at whichever owners it can be
// read; the stretches of one partition are one consistent state. What was visited before an
// error stays visited. Once the slot has another life nothing is visited.
func (s *Search) DumpSlot(ctx context.Context, g indexer.GroupID, slot indexer.Slot, life uint64, visit func(indexer.Stretch) error) error {
	plan := s.plan()
	d := slotDump{s: s, ctx: ctx, group: g, slot: slot, life: life, visit: visit}
	// A slot that is not live has no stripe; nothing of it is shown.
	d.stripe = plan.stripeOf(g, slot)
	d.only = func(yield func(indexer.Slot, uint64) bool) { yield(slot, life) }
	var local []indexer.PartitionID
	for p := range indexer.PartitionID(len(plan.segments)) {
		if plan.segment(p).here&d.stripe == 0 {
			d.wanted = append(d.wanted, wanted{partition: p})
		} else {
			local = append(local, p)
		}
	}
	mark := s.deps.Owner.Mark()
	occupied, err := indexer.Occupied(ctx, s.deps.Index, g, slot, local)
	if err != nil {
		return err
	}
	for i, p := range local {
		if err := d.here(p, occupied[i], mark); err != nil {
			return err
		}
	}
	for len(d.wanted) > 0 && d.lives() {
		if err := d.round(); err != nil {
			return err
		}
	}
	return nil
}

// slotDump is one DumpSlot.
type slotDump struct {
	s      *Search
	ctx    context.Context
	group  indexer.GroupID
	slot   indexer.Slot
	life   uint64
	stripe shard.StripeSet // of the slot
	visit  func(indexer.Stretch) error
	only   iter.Seq2[indexer.Slot, uint64] // yields slot and life
	wanted []wanted
	kept   []indexer.Stretch // shown once they are known to be good
}

// wanted is a partition that another owner is to be asked for.
type wanted struct {
	partition indexer.PartitionID
	failed    []*peer // asked in vain
	why       []string
	single    bool // a batch may fail for another partition's sake: the last try is alone
}

// here dumps a partition from the trees of this node; what cannot be read here is wanted
// of others. mark is from before the partition was found to be occupied or not.
func (d *slotDump) here(p indexer.PartitionID, occupied bool, mark uint64) error {
	d.kept = d.kept[:0]
	if occupied {
		mark = d.s.deps.Owner.Mark()
		if err := d.s.deps.Index.Dump(d.ctx, d.group, p, d.slot, d.keep); err != nil {
			return fmt.Errorf("dump partition %d of slot %d: %w", p, d.slot, err)
		}
	}
	plan := d.s.plan() // after the trees were read
	closed := d.s.deps.Owner.Unreadable(nil, mark, plan.view.Index, d.group, p, d.only)
	if plan.segment(p).here&d.stripe == 0 || len(closed) > 0 && d.lives() {
		d.wanted = append(d.wanted, wanted{partition: p, why: []string{d.s.cfg.Name + ": no in-sync replica"}})
		return nil
	}
	return d.show()
}

// round asks one owner for as many wanted partitions as it has, beginning with the first.
func (d *slotDump) round() error {
	plan := d.s.plan()
	first := &d.wanted[0]
	owner := d.choose(plan, first)
	if owner == nil && !first.single {
		first.single, first.failed = true, nil
		owner = d.choose(plan, first)
	}
	if owner == nil {
		return fmt.Errorf("partition %d of slot %d: %w: %s", first.partition, d.slot, ErrUnreadable,
			strings.Join(append(first.why, "no other ready owner"), "; "))
	}
	var parts []indexer.PartitionID
	asks := func(w *wanted) bool { // of this owner, in this round
		if w == first {
			return true
		}
		return !first.single && !w.single && !slices.Contains(w.failed, owner) && slices.Contains(d.owners(plan, w), owner)
	}
	for i := range d.wanted {
		if w := &d.wanted[i]; len(parts) < dumpBatch && asks(w) {
			parts = append(parts, w.partition)
		}
	}
	d.kept = d.kept[:0]
	ctx, cancel := context.WithTimeout(d.ctx, dumpTimeout)
	err := d.s.deps.Peek(ctx, owner.name, d.group, d.slot, d.life, parts, func(_ indexer.PartitionID, x indexer.Stretch) error {
		return d.keep(x)
	})
	cancel()
	if err == nil {
		d.wanted = slices.DeleteFunc(d.wanted, func(w wanted) bool { return slices.Contains(parts, w.partition) })
		return d.show()
	}
	if ended := d.ctx.Err(); ended != nil {
		return ended
	}
	for i := range d.wanted {
		if w := &d.wanted[i]; slices.Contains(parts, w.partition) {
			w.failed = append(w.failed, owner)
			if text := fmt.Sprintf("%s: %v", owner.name, err); !slices.Contains(w.why, text) {
				w.why = append(w.why, text)
			}
		}
	}
	return nil
}

// owners returns the other ready owners of the slot's stripe.
func (d *slotDump) owners(plan *plan, w *wanted) (out []*peer) {
	for _, o := range plan.segment(w.partition).others {
		if o.stripes&d.stripe != 0 {
			out = append(out, o.peer)
		}
	}
	return out
}

// choose returns an owner that was not asked yet, one that is alive if possible.
func (d *slotDump) choose(plan *plan, w *wanted) (best *peer) {
	for _, o := range d.owners(plan, w) {
		if !slices.Contains(w.failed, o) && (best == nil || d.s.deps.Alive(o.name)) {
			best = o
		}
	}
	return best
}

// keep copies a stretch: its slices may not be kept. Whoever asks wants no paths.
func (d *slotDump) keep(x indexer.Stretch) error {
	x.Path, x.Locals, x.Engines = nil, slices.Clone(x.Locals), slices.Clone(x.Engines)
	d.kept = append(d.kept, x)
	return nil
}

// lives reports whether the slot still has the life.
func (d *slotDump) lives() bool {
	group, ok := d.s.deps.View().Catalog.GroupByID(uint32(d.group))
	if !ok {
		return false
	}
	h, _ := group.Holder(uint32(d.slot))
	return h.Life == d.life
}

// show visits what was kept, if the life that it was asked for had the slot all the time.
func (d *slotDump) show() error {
	if len(d.kept) == 0 || !d.lives() {
		return nil
	}
	for _, x := range d.kept {
		if err := d.visit(x); err != nil {
			return err
		}
	}
	return nil
}
