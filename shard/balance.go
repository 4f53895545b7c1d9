package shard

import (
	"cmp"
	"math"
	"slices"
)

// step moves copies for zones and balance, at most room of them and one for each partition
// at most. It reports whether it moved any.
//
// Steps come to an end, whatever the cluster looks like. A move for zones makes fewer owners
// share one, and no other move makes them more. Each move for balance lowers the sum over all
// members of load^2/weight, by more than rounding can hide.
func (p *placer) step(room int) bool {
	b := balancer{placer: p, room: room, moved: make([]bool, len(p.owners))}
	copy(b.moved, p.cfg.Pinned)
	b.spread()
	b.level()
	return b.room < room
}

type balancer struct {
	*placer
	room  int
	moved []bool // partitions that may not move in this step
	// held are the copies of each member, heaviest first, and seen[from][to] is how many of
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
			if !b.members[o].Away && b.clashes(part, o, o) && (from < 0 || b.ratio(o) > b.ratio(from)) {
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

// level moves copies from the heaviest members to the lightest. It prefers those that leave
// the giver the heavier one of both; only then others that improve the balance clearly.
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
	byWeight := make([]int, len(b.owners))
	for part := range byWeight {
		byWeight[part] = part
	}
	slices.SortStableFunc(byWeight, func(x, y int) int { return cmp.Compare(b.weights[y], b.weights[x]) })
	for _, reach := range []float64{0.5, 0.95} {
		b.held, b.seen = make([][]int, len(b.members)), make([][]int, len(b.members))
		for _, part := range byWeight {
			for _, o := range b.owners[part] {
				b.held[o] = append(b.held[o], part)
			}
		}
		for i := range b.seen {
			b.seen[i] = make([]int, len(b.members))
		}
		for b.room > 0 && b.relieve(order, reach) {
		}
	}
}

// uneven reports whether a member is outside the tolerance.
func (b *balancer) uneven(member int) bool {
	return math.Abs(b.ratio(member)-b.mean) > b.mean*b.cfg.Tolerance
}

// relieve makes one move, between the heaviest and the lightest member that allow one. One of
// them must be uneven.
func (b *balancer) relieve(order []int, reach float64) bool {
	slices.SortFunc(order, func(x, y int) int { return cmp.Or(cmp.Compare(b.ratio(x), b.ratio(y)), cmp.Compare(x, y)) })
	for hi := len(order) - 1; hi > 0; hi-- {
		from := order[hi]
		for _, to := range order[:hi] {
			if !b.uneven(from) && !b.uneven(to) {
				break
			}
			// A copy of weight w changes the sum of load^2/weight by w^2(1/wf + 1/wt) - 2w x gap:
			// the best w is half of the one that changes nothing. Even so it may be too much for a
			// member of little weight, which must not get fuller than the giver was.
			gap := b.ratio(from) - b.ratio(to)
			most := reach * 2 * gap / (1/b.members[from].weight() + 1/b.members[to].weight())
			for seen := &b.seen[from][to]; *seen < len(b.held[from]); *seen++ {
				if part := b.held[from][*seen]; b.weights[part] <= most && b.with(part, to) <= b.ratio(from) && b.movable(part, from, to) {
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
