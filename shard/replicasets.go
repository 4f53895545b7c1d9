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
// a member holds at most one replica, and replicas use as many zones as they can. zone numbers
// the members' zones from 0.
func feasibleShares(members []Member, zone []int, replicas int) []float64 {
	weights := make([][]float64, slices.Max(zone)+1)
	for i, m := range members {
		weights[zone[i]] = append(weights[zone[i]], m.weight())
	}
	zoneWeights := make([]float64, len(weights))
	for z, list := range weights {
		for _, w := range list {
			zoneWeights[z] += w
		}
	}
	zoneShares := divide(float64(replicas), zoneWeights, func(z int) (least, most float64) {
		if len(weights) >= replicas {
			return 0, 1
		}
		return 1, float64(len(weights[z]))
	})
	var shares []float64
	for z, list := range weights {
		shares = append(shares, divide(zoneShares[z], list, func(int) (least, most float64) { return 0, 1 })...)
	}
	return shares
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
