package search

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// wanted returns the stripes that still need an owner: those without an answer, and those of
// slots that no owner could read.
func (x *Searcher) wanted() shard.StripeSet { return x.pending | x.openStripes }

// merge adds an owner's answer to x.local. A slot's whole path is at one owner, so the merge is a
// disjoint union: the first answer for a stripe supplies its readable slots, and later answers
// supply those that were left open. This node's view must have reached a.index.
func (x *Searcher) merge(owner string, a *answer) {
	if !a.current {
		x.lacks.stale(owner, a.age)
	}
	answered, first := ^a.except, x.pending == shard.AllStripes
	fresh := answered & x.pending
	x.pending &^= answered
	// Every life that began by the lowest map index is known to all owners that answered.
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

	plan, group := x.s.plan(), x.question.query.Group
	in := func(stripes shard.StripeSet, slot indexer.Slot) bool {
		return stripes == shard.AllStripes || stripes != 0 && plan.stripeOf(group, slot)&stripes != 0
	}
	x.next.reset()
	for _, slot := range a.unreadable {
		if x.concerns(slot) && (x.open.has(slot) || fresh == answered || in(fresh, slot)) {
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
			return !x.next.has(slot) && (in(fresh, slot) || x.open.has(slot) && in(answered, slot))
		})
	}
	for _, slot := range x.open.list {
		if !in(answered, slot) {
			x.next.add(slot)
		}
	}
	x.open, x.next = x.next, x.open
	x.openStripes = 0
	if len(x.open.list) > 0 && !plan.segment(x.question.query.Partition).striped {
		x.openStripes = shard.AllStripes
		return
	}
	for _, slot := range x.open.list {
		x.openStripes |= plan.stripeOf(group, slot)
	}
}

// add takes from a further answer what it says about the slots that supplies accepts.
func (x *Searcher) add(a *answer, supplies func(indexer.Slot) bool) {
	to := &x.local
	switch x.question.kind {
	case kindMatch:
		to.scores.Rows = append(to.scores.Rows, keepRows(a.scores.Rows, supplies)...)
		to.scores.Tiers = append(to.scores.Tiers, keepTiers(a.scores.Tiers, supplies)...)
	case kindExplain:
		to.states = append(to.states, make([]indexer.BlockState, len(a.states)-len(to.states))...)
		own := supplies(x.question.slot)
		for i, state := range a.states {
			known := to.states[i].Known || state.Known
			if own {
				to.states[i] = state
			}
			to.states[i].Known = known
		}
	case kindPath:
		// Both begin the same sequence, so the longer one goes on where the other ends.
		if len(a.path) > len(to.path) {
			to.path = append(to.path[:0], a.path...)
		}
	case kindPrefix:
		for i, row := range x.question.rows {
			if supplies(row.Slot) {
				to.prefixes[i] = a.prefixes[i]
			}
		}
	}
}

// leaveOut takes out of an answer what it says about slots that the question concerns.
func (x *Searcher) leaveOut(a *answer, slots *slotSet) {
	if len(slots.list) == 0 {
		return
	}
	if x.question.kind == kindExplain {
		a.states = a.states[:0]
		return
	}
	a.restrict(&x.question, func(s indexer.Slot) bool { return !slots.has(s) })
}

// restrict removes what an answer credits to slots that keep rejects.
func (a *answer) restrict(q *question, keep func(indexer.Slot) bool) {
	switch q.kind {
	case kindMatch:
		a.scores.Rows, a.scores.Tiers = keepRows(a.scores.Rows, keep), keepTiers(a.scores.Tiers, keep)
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

// concerns reports whether the question is about a slot.
func (x *Searcher) concerns(slot indexer.Slot) bool {
	switch x.question.kind {
	case kindExplain:
		return slot == x.question.slot
	case kindPrefix:
		return slices.ContainsFunc(x.question.rows, func(r indexer.Row) bool { return r.Slot == slot })
	}
	return true
}

func keepRows(rows []indexer.Row, keep func(indexer.Slot) bool) []indexer.Row {
	return slices.DeleteFunc(rows, func(r indexer.Row) bool { return !keep(r.Slot) })
}

func keepTiers(rows []indexer.TierRow, keep func(indexer.Slot) bool) []indexer.TierRow {
	return slices.DeleteFunc(rows, func(r indexer.TierRow) bool { return !keep(r.Slot) })
}
