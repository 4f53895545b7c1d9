package wire

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestLongestPrefixAgainstLinearSearch(t *testing.T) {
	for seed := range uint64(100) {
		r := rand.New(rand.NewPCG(seed, 1))
		x := newPathIndex()
		var added [][]uint64
		for range 60 {
			var blocks []uint64
			if len(added) > 0 {
				earlier := added[r.IntN(len(added))]
				blocks = slices.Clone(earlier[:len(earlier)-r.IntN(len(earlier)+1)>>r.IntN(6)])
			}
			for range 1 + r.IntN(3*landmarkStride)>>r.IntN(7) {
				blocks = append(blocks, r.Uint64N(2))
			}
			var p *indexer.Path
			for p.Len() < len(blocks) {
				p = indexer.NewPath(p, blocks[p.Len():][:1+r.IntN(len(blocks)-p.Len())])
			}
			var want place
			for i, earlier := range added {
				if n := uint32(commonPrefix(earlier, blocks)); n > want.depth {
					want = place{uint32(i), n}
				}
			}
			if got := x.longest(7, p); got != want {
				t.Fatalf("seed %d, path %d: %+v, want %+v", seed, len(added), got, want)
			}
			x.add(7, p, int(want.depth))
			added = append(added, blocks)
		}
	}
}
