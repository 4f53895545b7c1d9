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

// stripesOfUnread returns the stripes to request again for the slots in x.unread.
func (x *Searcher) stripesOfUnread(plan *plan) (stripes shard.StripeSet) {
	if len(x.unread.list) == 0 {
		return 0
	}
	if !plan.segment(x.req.query.Partition).striped {
		return shard.AllStripes
	}
	slots := plan.slots(x.req.query.Group)
	for _, slot := range x.unread.list {
		stripes |= slots.stripeOf(slot)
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
	keep := func(s indexer.Slot) bool { return !slots.has(s) }
	a.restrict(&x.req, keepRows(a.scores.Rows, keep), keep)
}

// restrictToStripes removes the results for the slots whose stripe in bySlot the response does not cover.
func (a *readResponse) restrictToStripes(q *readRequest, bySlot []shard.StripeSet) {
	served := ^a.except
	keep := func(s indexer.Slot) bool { return int(s) < len(bySlot) && bySlot[s]&served != 0 }
	a.restrict(q, keepRows(a.scores.Rows, keep), keep)
}

// keepRows filters rows in place. There is one for each worker that holds a shared prompt, so it is kept small enough
// for the compiler to inline it together with keep.
func keepRows(rows []indexer.Row, keep func(indexer.Slot) bool) []indexer.Row {
	n := 0
	for _, row := range rows {
		rows[n] = row
		if keep(row.Slot) {
			n++
		}
	}
	return rows[:n]
}

// restrict removes the results for slots that keep rejects. rows is the result of keepRows.
func (a *readResponse) restrict(q *readRequest, rows []indexer.Row, keep func(indexer.Slot) bool) {
	switch q.kind {
	case kindMatch, kindScore:
		a.scores.Rows = nil
		a.scores.Keep(keep)
		a.scores.Rows = rows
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
