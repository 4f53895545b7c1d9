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
	total := sum(sizes)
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

// Caches is a set of ranks whose blocks a node can have dropped.
type Caches struct {
	Sizes func() []uint64     // the blocks of each rank
	Limit func(blocks uint64) // makes each rank drop what exceeds that size
}

// Free has the excess dropped. The caches of dead workers, which are a part of all, go first: no response credits them.
func (e Excess) Free(all, dead Caches) {
	sizes := all.Sizes()
	if deadSizes := dead.Sizes(); sum(deadSizes) > 0 {
		total := sum(sizes)
		excess := e.Share * float64(total)
		ofDead := Excess{Share: min(1, excess/float64(sum(deadSizes)))}
		if limit, ok := ofDead.CacheLimit(deadSizes); ok {
			dead.Limit(limit)
		}
		// Only the dead show what was freed, because the live grow meanwhile. Sizes are estimates, so a small
		// shortfall is left to the next round. A large one means that some ranks are unable to drop.
		left := sum(dead.Sizes())
		freed := sum(deadSizes) - min(sum(deadSizes), left)
		if float64(freed) >= excess || left > 0 && float64(freed) >= excess/2 {
			return
		}
		sizes = all.Sizes()
		e.Share = (excess - float64(freed)) / float64(total-freed)
		e.Held -= min(e.Held, freed)
	}
	if limit, ok := e.CacheLimit(sizes); ok {
		all.Limit(limit)
	}
}

func sum(sizes []uint64) (total uint64) {
	for _, n := range sizes {
		total += n
	}
	return total
}
