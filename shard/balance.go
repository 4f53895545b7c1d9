package shard

import (
	"cmp"
	"math"
	"slices"
)

// step moves replicas for zones and balance, and returns how many it moved: at most budget, and at most one per
// partition.
//
// Repeated steps always converge. A move for zones reduces the number of owners that share a zone or machine, and no other
// move increases it. A move for balance lowers the sum of load^2/weight over all members by more than the
// rounding error.
func (p *placer) step(budget int) int {
	b := balancer{placer: p, budget: budget, moved: make([]bool, len(p.owners))}
	copy(b.moved, p.cfg.Pinned)
	b.separate()
	b.level()
	return budget - b.budget
}

// balancer holds the working state of one step.
type balancer struct {
	*placer
	budget int    // number of moves left in this step
	moved  []bool // partitions that may not move in this step
	// held lists each member's partitions in the order of listReplicas. tried[from][to] counts those of held[from]
	// that were rejected for a move to member to. They are not retried in the same pass, because nearly every
	// move narrows the gaps between members, and the next step starts over.
	held  [][]int
	tried [][]int
}

func (b *balancer) move(part, from, to int) {
	b.drop(part, from)
	b.receive(part, to)
	b.moved[part] = true
	b.budget--
}

// separate moves replicas out of zones and machines that have another replica of the same partition.
func (b *balancer) separate() {
	for part, owners := range b.owners {
		if b.budget == 0 || b.moved[part] || !b.domains.crowded(owners) {
			continue
		}
		from, worst := -1, 0
		for _, o := range owners {
			overlap := b.overlap(part, o, o)
			if b.members[o].Away || overlap < max(1, worst) {
				continue
			}
			if overlap > worst || b.yields(part, o, from) {
				from, worst = o, overlap
			}
		}
		if from < 0 {
			continue
		}
		if to := b.nextOwner(part, from); to >= 0 && b.overlap(part, to, from) < worst {
			b.move(part, from, to)
		}
	}
}

// yields reports whether owner x, rather than owner y, should lose a partition.
func (b *balancer) yields(part, x, y int) bool {
	home := b.ring.owner(part)
	return y == home || x != home && b.ratio(x) > b.ratio(y)
}

// level moves replicas from the most loaded members to the least loaded, in three passes. The first gives
// underloaded members their partitions on the ring. The second allows moves that leave the donor at least as
// loaded as the recipient. The third allows any move that clearly improves the balance.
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
		b.listReplicas()
		for b.budget > 0 && b.relieve(order, pass) {
		}
	}
}

type levelPass struct {
	reach  float64 // largest replica to move, as a fraction of the weight whose move would leave the balance unchanged
	toRing bool    // only moves to the ring's owner
}

// listReplicas resets held and tried. It sorts each member's replicas heaviest first. A replica at the ring's
// owner counts half, so it stays unless moving it relieves the member much more than moving another.
func (b *balancer) listReplicas() {
	b.held, b.tried = make([][]int, len(b.members)), make([][]int, len(b.members))
	for part, owners := range b.owners {
		for _, o := range owners {
			b.held[o] = append(b.held[o], part)
		}
	}
	for member, held := range b.held {
		relief := func(part int) float64 { return b.weights[part] / (1 + indicator(b.ring.owner(part) == member)) }
		slices.SortFunc(held, func(x, y int) int { return cmp.Or(cmp.Compare(relief(y), relief(x)), cmp.Compare(x, y)) })
		b.tried[member] = make([]int, len(b.members))
	}
}

// uneven reports whether a member is outside the tolerance.
func (b *balancer) uneven(member int) bool {
	return math.Abs(b.ratio(member)-b.mean) > b.mean*b.cfg.Tolerance
}

// underloaded reports whether a member would be below the tolerance after its load drops by lost.
func (b *balancer) underloaded(member int, lost float64) bool {
	return (b.load[member]-lost)/b.members[member].weight() < b.mean*(1-b.cfg.Tolerance)
}

// relieve makes one move between the most and the least loaded members that allow one, and reports whether it
// found any. At least one of the two must be outside the tolerance.
func (b *balancer) relieve(order []int, pass levelPass) bool {
	slices.SortFunc(order, func(x, y int) int { return cmp.Or(cmp.Compare(b.ratio(x), b.ratio(y)), cmp.Compare(x, y)) })
	for hi := len(order) - 1; hi > 0; hi-- {
		from := order[hi]
		for _, to := range order[:hi] {
			if !b.uneven(from) && !b.uneven(to) || pass.toRing && !b.underloaded(to, 0) {
				break
			}
			// Moving a replica of weight w changes the sum of load^2/weight by w^2(1/wf + 1/wt) - 2w x gap, where
			// wf and wt are the members' weights. The best w is half of the one that changes nothing. Even that may
			// overload a recipient of low weight, which must not end up fuller than the donor was.
			gap := b.ratio(from) - b.ratio(to)
			maxWeight := pass.reach * 2 * gap / (1/b.members[from].weight() + 1/b.members[to].weight())
			for tried := &b.tried[from][to]; *tried < len(b.held[from]); *tried++ {
				part := b.held[from][*tried]
				// A donor that became underloaded would need further moves.
				if pass.toRing && (b.ring.owner(part) != to || b.underloaded(from, b.weights[part])) {
					continue
				}
				if b.weights[part] <= maxWeight && b.ratioWith(part, to) <= b.ratio(from) && b.movable(part, from, to) {
					b.move(part, from, to)
					return true
				}
			}
		}
	}
	return false
}

func (b *balancer) movable(part, from, to int) bool {
	return !b.moved[part] && !slices.Contains(b.owners[part], to) && b.overlap(part, to, from) <= b.overlap(part, from, from) && b.fits(part, to, false)
}

// Balance returns the fullest member's load over its weighted share; 1 is even. It returns 0 if the members hold
// no replicas. weights has one entry per partition; nil = all equal.
func (p Placement) Balance(weights []float64, members []Member) (most float64) {
	load, total, shares := map[string]float64{}, 0.0, 0.0
	for _, m := range members {
		load[m.Name] = 0
		shares += m.weight()
	}
	for part, owners := range p.Owners {
		w := 1.0
		if weights != nil {
			w = weights[part]
		}
		for _, o := range owners {
			if _, ok := load[o]; ok {
				load[o] += w
				total += w
			}
		}
	}
	if total == 0 {
		return 0
	}
	for _, m := range members {
		most = max(most, load[m.Name]/m.weight()*shares/total)
	}
	return most
}
