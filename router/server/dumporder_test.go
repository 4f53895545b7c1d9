package server

import (
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestParentsFirst(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	const n, evicted = 300, 1 << 40
	extents := make([]indexer.Extent, n)
	for i := range uint64(n) {
		s := &extents[i]
		s.Engines = []uint64{2 * i, 2*i + 1}
		s.Parent.Root, s.Parent.Engine = i%50 == 0, r.Uint64N(max(2*i, 1))
		if i%70 == 1 {
			s.Parent.Engine = evicted
		}
	}
	r.Shuffle(n, func(i, j int) { extents[i], extents[j] = extents[j], extents[i] })
	seen, visits := map[uint64]bool{evicted: true}, 0
	err := parentsFirst(extents, func(s indexer.Extent) error {
		if !s.Parent.Root && !seen[s.Parent.Engine] {
			t.Errorf("blocks %v came before their parent %d", s.Engines, s.Parent.Engine)
		}
		seen[s.Engines[0]], seen[s.Engines[1]] = true, true
		visits++
		return nil
	})
	if err != nil || visits != n || len(seen) != 2*n+1 {
		t.Errorf("%d visits of %d blocks, %v", visits, len(seen), err)
	}
}
