package server

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// parentsFirst visits each extent after the one that holds its parent block. Dynamo drops
// a stored event whose parent it has not seen, and the index dumps by run number.
func parentsFirst(extents []indexer.Extent, visit func(indexer.Extent) error) error {
	holder := make(map[uint64]int, len(extents)) // parent hash to 1 + the extent that holds it
	for _, s := range extents {
		if !s.Parent.Root {
			holder[s.Parent.Engine] = 0
		}
	}
	for i, s := range extents {
		for _, hash := range s.Engines {
			if _, isParent := holder[hash]; isParent {
				holder[hash] = i + 1
			}
		}
	}
	taken := make([]bool, len(extents))
	var chain []int
	for i := range extents {
		chain = chain[:0]
		for i >= 0 && !taken[i] {
			taken[i] = true
			chain = append(chain, i)
			if extents[i].Parent.Root {
				break
			}
			i = holder[extents[i].Parent.Engine] - 1
		}
		for _, i := range slices.Backward(chain) {
			if err := visit(extents[i]); err != nil {
				return err
			}
		}
	}
	return nil
}
