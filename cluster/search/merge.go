package search

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// wanted returns the stripes that still need an owner: those without a response, and those with slots
// that no owner has been able to read.
func (x *Searcher) wanted() shard.StripeSet { return x.pending | x.unreadStripes }

// merge adds an owner's response to x.local. A slot's whole path is at one owner, so the merge is a
// disjoint union: the first response for a stripe supplies its readable slots, and later responses
// supply the slots in x.unread. This node's view must have reached a.index.
func (x *Searcher) merge(owner string, a *readResponse) {
	if !x.ReadFrom(owner) {
		x.readFrom = append(x.readFrom, owner)
	}
	if !a.current {
		x.shortfall.markStale(owner, a.age)
	}
	served := ^a.except
	first := x.pending == shard.AllStripes
	fresh := served & x.pending
	x.pending &^= served
	// All responding owners know every incarnation that began at or before the lowest map index.
	if first || fresh != 0 && a.index < x.pin {
		x.pin = a.index
	}
	if first && a != &x.local {
		x.local, *a = *a, x.local
		a = &x.local
	}
	if first && len(a.unreadable) == 0 {
		return
	}
	plan := x.s.plan()
	x.mergeSlots(plan, a, fresh, first)
	x.unreadStripes = x.stripesOfUnread(plan)
}

// mergeSlots keeps the results for the slots that a response supplies, and updates x.unread. fresh are the stripes
// that no earlier response has served. If first is set, the response is x.local itself.
func (x *Searcher) mergeSlots(plan *plan, a *readResponse, fresh shard.StripeSet, first bool) {
	served := ^a.except
	var bySlot []shard.StripeSet
	if served != shard.AllStripes || fresh != 0 && fresh != served {
		bySlot = plan.slots(x.req.query.Group).stripes
	}
	in := func(stripes shard.StripeSet, slot indexer.Slot) bool {
		return stripes == shard.AllStripes || int(slot) < len(bySlot) && bySlot[slot]&stripes != 0
	}
	x.next.reset()
	for _, slot := range a.unreadable {
		if !x.req.concerns(slot) {
			continue
		}
		if x.unread.has(slot) || fresh == served || in(fresh, slot) {
			x.next.add(slot)
		}
	}
	if fresh != 0 {
		x.s.count.unreadable.Add(uint64(len(x.next.list)))
	}
	if first {
		x.leaveOut(a, &x.next)
	} else {
		x.add(a, func(slot indexer.Slot) bool {
			if x.next.has(slot) {
				return false
			}
			return in(fresh, slot) || (x.unread.has(slot) && in(served, slot))
		})
	}
	for _, slot := range x.unread.list {
		if !in(served, slot) {
			x.next.add(slot)
		}
	}
	x.unread, x.next = x.next, x.unread
}

// stripesOfUnread returns the stripes to request again for the slots in x.unread. A slot that is catching up is
// worth no request, because finish leaves it out.
func (x *Searcher) stripesOfUnread(plan *plan) (stripes shard.StripeSet) {
	g, ok := plan.view.Catalog.GroupByID(uint32(x.req.query.Group))
	if !ok || len(x.unread.list) == 0 {
		return 0
	}
	slots := plan.slots(x.req.query.Group)
	for _, slot := range x.unread.list {
		if h, _ := g.Holder(uint32(slot)); h.Whole <= x.pin {
			stripes |= slots.stripeOf(slot)
		}
	}
	if stripes != 0 && !plan.segment(x.req.query.Partition).striped {
		return shard.AllStripes
	}
	return stripes
}

// add merges a later response's results for the slots that supplies accepts.
func (x *Searcher) add(a *readResponse, supplies func(indexer.Slot) bool) {
	to := &x.local
	switch x.req.kind {
	case kindMatch, kindScore:
		a.scores.Keep(supplies)
		to.scores.Append(&a.scores)
	case kindExplain:
		to.states = append(to.states, make([]indexer.BlockState, len(a.states)-len(to.states))...)
		own := supplies(x.req.slot)
		for i, state := range a.states {
			known := to.states[i].Known || state.Known
			if own {
				to.states[i] = state
			}
			to.states[i].Known = known
		}
	case kindPath:
		// Both are prefixes of the same sequence, so the longer one includes the other.
		if len(a.path) > len(to.path) {
			to.path = append(to.path[:0], a.path...)
		}
	case kindPrefix:
		for i, row := range x.req.rows {
			if supplies(row.Slot) {
				to.prefixes[i] = a.prefixes[i]
			}
		}
	}
}

// leaveOut removes the results for slots from a response. The read must concern all of those slots.
func (x *Searcher) leaveOut(a *readResponse, slots *slotSet) {
	if len(slots.list) == 0 {
		return
	}
	if x.req.kind == kindExplain {
		a.states = a.states[:0]
		return
	}
	a.restrict(&x.req, func(s indexer.Slot) bool { return !slots.has(s) })
}

// restrict removes the results for slots that keep rejects.
func (a *readResponse) restrict(q *readRequest, keep func(indexer.Slot) bool) {
	switch q.kind {
	case kindMatch, kindScore:
		a.scores.Keep(keep)
	case kindExplain:
		if !keep(q.slot) {
			for i, state := range a.states {
				a.states[i] = indexer.BlockState{Known: state.Known}
			}
		}
	case kindPrefix:
		for i := range a.prefixes {
			if !keep(q.rows[i].Slot) {
				a.prefixes[i] = indexer.Prefix{}
			}
		}
	}
}

// concerns reports whether a read involves a slot.
func (q *readRequest) concerns(slot indexer.Slot) bool {
	switch q.kind {
	case kindExplain:
		return slot == q.slot
	case kindPrefix:
		return slices.ContainsFunc(q.rows, func(r indexer.Row) bool { return r.Slot == slot })
	}
	return true
}
