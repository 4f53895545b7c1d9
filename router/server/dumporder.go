package server

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// parentsFirst visits each stretch after the one that holds its parent block. Dynamo drops
// a stored event whose parent it has not seen, and the index dumps by run number.
func parentsFirst(stretches []indexer.Stretch, visit func(indexer.Stretch) error) error {
	holder := make(map[uint64]int, len(stretches)) // parent hash to 1 + the stretch that holds it
	for _, s := range stretches {
		if !s.Parent.Root {
			holder[s.Parent.Engine] = 0
		}
	}
	for i, s := range stretches {
		for _, hash := range s.Engines {
			if _, isParent := holder[hash]; isParent {
				holder[hash] = i + 1
			}
		}
	}
	taken := make([]bool, len(stretches))
	var chain []int
	for i := range stretches {
		chain = chain[:0]
		for i >= 0 && !taken[i] {
			taken[i] = true
			chain = append(chain, i)
			if stretches[i].Parent.Root {
				break
			}
			i = holder[stretches[i].Parent.Engine] - 1
		}
		for _, i := range slices.Backward(chain) {
			if err := visit(stretches[i]); err != nil {
				return err
			}
		}
	}
	return nil
}
