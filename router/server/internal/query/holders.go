package query

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// HeldByTier returns the longest prefix that an engine has on its device, with its host memory, and with its disk, and
// the longest that anything holds. A pool announces its blocks as host memory, but counts in the last.
func (r *Result) HeldByTier() (held Depths) {
	if r.bestOnDevice == r.best {
		return Depths{r.best, r.best, r.best, r.best}
	}
	r.Extents(func(first, end Place) bool {
		for p := first; p < end; p++ {
			if !r.Roster.Ranks[p].isPool {
				held.Raise(r.Score(p))
				break
			}
		}
		return true
	})
	held[indexer.External] = r.best
	return held
}

// CountHolders returns the ranks that have a block on their device, and whether they are at most half of all. The number
// is 0 if top_k may have cut it, or if a lower tier has the block, from which any rank may load it.
func (r *Result) CountHolders(position int) (n int, few bool) {
	lower := 0 // the ranks that have the block only in a lower tier
	count := func(f *figures, ranks int) {
		// These masks are all ones if the prefix has the block. Scattered scores would mispredict branches.
		onDevice := (position - int(f.score[indexer.Device])) >> 63
		anywhere := (position - int(f.score.Longest())) >> 63
		n += ranks & onDevice
		lower += ranks & anywhere &^ onDevice
	}
	alike := 0
	for i, word := range r.marks {
		alike += bits.OnesCount64(word &^ r.apart[i])
	}
	count(&r.common, alike)
	for i := range r.others {
		count(&r.others[i], 1)
	}
	if lower > 0 || r.topK > 0 && n >= r.topK {
		return 0, false
	}
	return n, 2*n <= len(r.Roster.Ranks)
}
