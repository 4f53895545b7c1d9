package shard

import (
	"math"
	"slices"
)

// replicaSet is an interval of the unit line and the members that hold it.
type replicaSet struct {
	from, to float64
	members  []int
}

// replicaSets lays the members' shares end to end and wraps them around the unit line, once
// per replica (McNaughton's rule). No share exceeds 1, so a member never overlaps itself, and
// neither does a zone whose members are adjacent. Each lap covers the line with about
// members/replicas nodes, which bounds the fan-out of a query.
//
//	n1----|n2----|n3----|n4----      n1--------------|n2------
//	n5----|n6----|n7----|n8----      n2------|n3--------------
func replicaSets(shares []float64, replicas int) (sets []*replicaSet) {
	const minWidth = 1e-6 // narrower intervals are rounding errors
	boundaries, ends, end := []float64{0, 1}, make([]float64, len(shares)), 0.0
	for i, share := range shares {
		end += share
		ends[i], boundaries = end, append(boundaries, math.Mod(end, 1))
	}
	slices.Sort(boundaries)
	for i, to := range boundaries[1:] {
		if set := (&replicaSet{from: boundaries[i], to: to}); set.to-set.from > minWidth {
			for lap := range replicas {
				member, _ := slices.BinarySearch(ends, float64(lap)+(set.from+set.to)/2)
				set.members = append(set.members, member)
			}
			sets = append(sets, set)
		}
	}
	return sets
}

// feasibleShares divides the replicas among members by weight, within the limits of placement:
// a member holds at most one replica, and replicas use as many zones and machines as they can.
// The members of each zone and machine must be adjacent.
func feasibleShares(members []Member, d domains, replicas int) []float64 {
	all := make([]int, len(members))
	for i := range all {
		all[i] = i
	}
	// split divides a total among the domains of some members at one level, and then within each of them.
	var split func(total float64, among []int, levels [][]int) []float64
	split = func(total float64, among []int, levels [][]int) (shares []float64) {
		if len(levels) == 0 {
			return []float64{total}
		}
		groups, weights := make([][]int, spanned(levels[0], among)), make([]float64, spanned(levels[0], among))
		for _, m := range among {
			g := levels[0][m] - levels[0][among[0]]
			groups[g], weights[g] = append(groups[g], m), weights[g]+members[m].weight()
		}
		bounds := func(g int) (least, most float64) {
			for _, level := range levels {
				least, most = most, float64(spanned(level, groups[g]))
				if spanned(level, all) >= replicas {
					break
				}
			}
			return least, most
		}
		for g, share := range divide(total, weights, bounds) {
			shares = append(shares, split(share, groups[g], levels[1:])...)
		}
		return shares
	}
	return split(float64(replicas), all, [][]int{d.zone, d.machine, all})
}

// spanned counts the domains of adjacent members.
func spanned(domain, members []int) int {
	return domain[members[len(members)-1]] - domain[members[0]] + 1
}

// divide splits total in proportion to weights, keeping each part within its bounds.
func divide(total float64, weights []float64, bounds func(int) (least, most float64)) []float64 {
	parts := make([]float64, len(weights))
	sum := func(factor float64) (sum float64) {
		for i, w := range weights {
			least, most := bounds(i)
			parts[i] = min(max(factor*w, least), most)
			sum += parts[i]
		}
		return sum
	}
	sum(solve(total, sum))
	return parts
}

// solve returns the lowest x >= 0 at which a rising function reaches y, up to rounding.
func solve(y float64, f func(x float64) float64) float64 {
	const steps = 64
	y -= 1e-12
	low, high := 0.0, 1.0
	for i := 0; i < steps && f(high) < y; i++ {
		high *= 2
	}
	for range steps {
		if mid := (low + high) / 2; f(mid) < y {
			low = mid
		} else {
			high = mid
		}
	}
	return high
}
