package tree

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// The holders of a system prompt get bits once the rest of the first prompt is trimmed from its chain.
func TestTrimConvertsCutsToBits(t *testing.T) {
	const holders, shared, length = 100, 8, 40
	l, r := openStrict(t, 0)
	path := make([]uint64, length)
	for i := range path {
		path[i] = uint64(i + 1)
	}
	first := sender{l: l}
	first.store(0, 0, indexer.Parent{}, path)
	for slot := range indexer.Slot(holders) {
		(&sender{l: l, slot: slot + 1}).store(0, 0, indexer.Parent{}, path[:shared])
	}
	(&sender{l: l, slot: holders + 1}).store(0, 0, indexer.Parent{}, path[:2])
	first.drop(0, shared, length-shared)

	var sets indexer.Sets
	r.MatchSets(indexer.Query{Locals: path}, 0, &sets)
	if b := l.cover(l.arena.header(r.hops[0].chain)); b.bits() != holders+1 || b.live() != 1 {
		t.Errorf("%d bits and %d cuts", b.bits(), b.live())
	}
	var scores reference.Scores
	scores.Expand(sets.Scores)
	depths := map[uint32]int{}
	for _, row := range scores.Rows {
		depths[row.Depth]++
	}
	if len(depths) != 2 || depths[shared] != holders+1 || depths[2] != 1 {
		t.Errorf("slots by score: %v", depths)
	}
	if err := l.audit(); err != nil {
		t.Error(err)
	}
}
