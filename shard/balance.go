package shard

import (
	"cmp"
	"math"
	"slices"
)

// step moves copies for zones and balance, at most room of them and one for each partition
// at most. It returns how many it moved.
//
// Steps come to an end, whatever the cluster looks like. A move for zones makes fewer owners
// share one, and no other move makes them more. Each move for balance lowers the sum over all
// members of load^2/weight, by more than rounding can hide.
func (p *placer) step(room int) int {
	b := balancer{placer: p, room: room, moved: make([]bool, len(p.owners))}
	copy(b.moved, p.cfg.Pinned)
	b.spread()
	b.level()
	return room - b.room
}

type balancer struct {
	*placer
	room  int
	moved []bool // partitions that may not move in this step
	// held are the copies of each member in the order of offer, and seen[from][to] is how many of
	// them have been tried for a move between two. What did not fit is not tried again: gaps
	// between members get smaller with nearly every move, and the next step looks anew.
	held [][]int
	seen [][]int
}

func (b *balancer) move(part, from, to int) {
	b.drop(part, from)
	b.add(part, to)
	b.moved[part] = true
	b.room--
}

// spread moves copies out of zones that have another one of the same partition.
func (b *balancer) spread() {
	zones := len(slices.Compact(slices.Sorted(slices.Values(b.zones))))
	if zones == 1 || zones == len(b.members) {
		return // owners cannot share one, or have to
	}
	for part, owners := range b.owners {
		from, distinct := -1, 0
		for i, o := range owners {
			if !slices.ContainsFunc(owners[:i], func(other int) bool { return b.zones[other] == b.zones[o] }) {
				distinct++
			}
			if !b.members[o].Away && b.clashes(part, o, o) && (from < 0 || b.yields(part, o, from)) {
				from = o
			}
		}
		if from < 0 || distinct == zones || b.room == 0 || b.moved[part] {
			continue
		}
		if to := b.further(part); to >= 0 && !b.clashes(part, to, to) {
			b.move(part, from, to)
		}
	}
}

// yields reports whether owner x should give a partition up rather than owner y.
func (b *balancer) yields(part, x, y int) bool {
	home := b.ring.owner(part)
	return y == home || x != home && b.ratio(x) > b.ratio(y)
}

// level moves copies from the heaviest members to the lightest. Underloaded members first get
// the partitions that the ring gives them. Then it prefers moves that leave the giver the
// heavier one of both; only then others that improve the balance clearly.
func (b *balancer) level() {
	var order []int
	for i, m := range b.members {
		if !m.Away {
			order = append(order, i)
		}
	}
	if !slices.ContainsFunc(order, b.uneven) {
		return
	}
	for _, pass := range []levelPass{{0.5, true}, {0.5, false}, {0.95, false}} {
		b.offer()
		for b.room > 0 && b.relieve(order, pass) {
		}
	}
}

type levelPass struct {
	reach  float64 // of the weight whose move would leave the balance as it is
	toRing bool    // only moves to the ring's owner
}

// offer lists each member's copies, heaviest first. A copy at the ring's owner counts half, so it
// stays unless it relieves the member much more than another one.
func (b *balancer) offer() {
	b.held, b.seen = make([][]int, len(b.members)), make([][]int, len(b.members))
	for part, owners := range b.owners {
		for _, o := range owners {
			b.held[o] = append(b.held[o], part)
		}
	}
	for member, held := range b.held {
		relief := func(part int) float64 { return b.weights[part] / (1 + number(b.ring.owner(part) == member)) }
		slices.SortFunc(held, func(x, y int) int { return cmp.Or(cmp.Compare(relief(y), relief(x)), cmp.Compare(x, y)) })
		b.seen[member] = make([]int, len(b.members))
	}
}

// uneven reports whether a member is outside the tolerance.
func (b *balancer) uneven(member int) bool {
	return math.Abs(b.ratio(member)-b.mean) > b.mean*b.cfg.Tolerance
}

// underloaded reports whether a member is below the tolerance once it has lost some load.
func (b *balancer) underloaded(member int, lost float64) bool {
	return (b.load[member]-lost)/b.members[member].weight() < b.mean*(1-b.cfg.Tolerance)
}

// relieve makes one move, between the heaviest and the lightest member that allow one. One of
// them must be uneven.
func (b *balancer) relieve(order []int, pass levelPass) bool {
	slices.SortFunc(order, func(x, y int) int { return cmp.Or(cmp.Compare(b.ratio(x), b.ratio(y)), cmp.Compare(x, y)) })
	for hi := len(order) - 1; hi > 0; hi-- {
		from := order[hi]
		for _, to := range order[:hi] {
			if !b.uneven(from) && !b.uneven(to) || pass.toRing && !b.underloaded(to, 0) {
				break
			}
			// A copy of weight w changes the sum of load^2/weight by w^2(1/wf + 1/wt) - 2w x gap:
			// the best w is half of the one that changes nothing. Even so it may be too much for a
			// member of little weight, which must not get fuller than the giver was.
			gap := b.ratio(from) - b.ratio(to)
			most := pass.reach * 2 * gap / (1/b.members[from].weight() + 1/b.members[to].weight())
			for seen := &b.seen[from][to]; *seen < len(b.held[from]); *seen++ {
				part := b.held[from][*seen]
				// A giver that became underloaded would need further moves.
				if pass.toRing && (b.ring.owner(part) != to || b.underloaded(from, b.weights[part])) {
					continue
				}
				if b.weights[part] <= most && b.with(part, to) <= b.ratio(from) && b.movable(part, from, to) {
					b.move(part, from, to)
					return true
				}
			}
		}
	}
	return false
}

func (b *balancer) movable(part, from, to int) bool {
	return !b.moved[part] && !slices.Contains(b.owners[part], to) && (!b.clashes(part, to, from) || b.clashes(part, from, from))
}
