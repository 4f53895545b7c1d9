package search

import (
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
	if first && a.unreadable.Empty() {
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
	slots := plan.slots(x.req.query.Group)

	// The response is asked for the slots of its fresh stripes, and for the unread ones of all its stripes.
	x.supplied.Set(x.unread)
	x.supplied.AddSet(slots.slotsIn(fresh))
	x.next.Set(a.unreadable)
	x.req.keepConcerned(x.next)
	if fresh != served {
		x.next.Keep(x.supplied)
	}
	if fresh != 0 {
		x.counters().unreadable.Add(uint64(x.next.Len()))
	}
	x.supplied.Remove(x.next)
	if served == shard.AllStripes {
		x.unread.Reset()
	} else {
		x.supplied.Keep(slots.slotsIn(served))
		x.unread.Remove(slots.slotsIn(served))
	}
	x.unread.AddSet(x.next)

	if first {
		x.leaveOut(a, x.next)
	} else {
		x.add(a, x.supplied)
	}
}

// stripesOfUnread returns the stripes to request again for the slots in x.unread.
func (x *Searcher) stripesOfUnread(plan *plan) (stripes shard.StripeSet) {
	if x.unread.Empty() {
		return 0
	}
	if !plan.segment(x.req.query.Partition).striped {
		return shard.AllStripes
	}
	slots := plan.slots(x.req.query.Group)
	for slot := range x.unread.All {
		stripes |= slots.stripeOf(slot)
	}
	return stripes
}

// add merges a later response's results for the slots that it supplies.
func (x *Searcher) add(a *readResponse, supplied indexer.SlotSet) {
	to := &x.local
	switch x.req.kind {
	case kindScore:
		a.scores.Keep(supplied)
		to.scores.Append(&a.scores)
	case kindExplain:
		to.states = append(to.states, make([]indexer.BlockState, len(a.states)-len(to.states))...)
		own := supplied.Has(x.req.slot)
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
	}
}

// leaveOut removes the results for slots from a response. The read must concern all of those slots.
func (x *Searcher) leaveOut(a *readResponse, slots indexer.SlotSet) {
	if slots.Empty() {
		return
	}
	switch x.req.kind {
	case kindScore:
		a.scores.Remove(slots)
	case kindExplain:
		a.states = a.states[:0]
	}
}

// keep removes the results for the slots that are not in a set.
func (a *readResponse) keep(q *readRequest, slots indexer.SlotSet) {
	switch q.kind {
	case kindScore:
		a.scores.Keep(slots)
	case kindExplain:
		if !slots.Has(q.slot) {
			for i, state := range a.states {
				a.states[i] = indexer.BlockState{Known: state.Known}
			}
		}
	}
}

// keepConcerned removes the slots that a read does not involve.
func (q *readRequest) keepConcerned(slots indexer.SlotSet) {
	if q.kind != kindExplain {
		return
	}
	for slot := range slots.All {
		if !q.concerns(slot) {
			slots.Delete(slot)
		}
	}
}

// concerns reports whether a read involves a slot.
func (q *readRequest) concerns(slot indexer.Slot) bool {
	return q.kind != kindExplain || slot == q.slot
}
