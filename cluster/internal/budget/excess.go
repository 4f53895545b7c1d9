package budget

import (
	"math"
	"slices"
)

// Excess is what a node must drop to come within its limits.
type Excess struct {
	Share     float64 // of its blocks
	Held      uint64  // a lower bound of the blocks in its index
	OfProcess bool    // the budget is exceeded, so dropping blocks that only its translators hold helps too
}

// CacheLimit returns the size to which the largest caches must shrink to free the excess. It sorts sizes, which has
// the blocks of every rank. A common size spares small and idle workers, and applying it twice drops nothing more.
//
// ok is false if most of the index belongs to other ranks, as while they fail over. These few cannot make up for them.
func (e Excess) CacheLimit(sizes []uint64) (blocks uint64, ok bool) {
	total := uint64(0)
	for _, n := range sizes {
		total += n
	}
	if total < e.Held/4 {
		return 0, false
	}
	slices.Sort(sizes)
	keep := total - min(total, uint64(math.Ceil(e.Share*float64(total))))
	for i, n := range sizes {
		if each := keep / uint64(len(sizes)-i); n > each {
			return each, true
		}
		keep -= n
	}
	return 0, false
}
