//go:build !invariants

package tree

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// This file is excluded from builds with the `invariants` tag, because audits allocate.

// TestAllocations checks that queries and frames do not allocate on the Go heap once their buffers have grown.
func TestAllocations(t *testing.T) {
	l := openTest(t, LaneConfig{})
	s := sender{l: l}
	path := sequence(1, 300)
	s.store(0, 0, indexer.Parent{}, path)
	(&sender{l: l, slot: 9}).store(0, 0, indexer.Parent{}, path)
	r := l.NewReader()
	defer r.Close()
	var out indexer.Sets
	var scorer indexer.Scorer
	read := indexer.Read{Query: indexer.Query{Locals: path}, Traits: indexer.Traits{Hybrid: true, Chunk: 4}, Details: indexer.AllDetails}
	hybrid := &sender{l: l, slot: 5}
	hybrid.store(0, 0, indexer.Parent{Anchor: indexer.HybridAnchor}, path)
	hybrid.begin().Claim(indexer.DeviceCheckpoint, indexer.MakeRange(0, 63, 1))
	l.Apply(hybrid.b.Frame())
	host := func(drop bool) {
		if b := s.begin(); drop {
			b.Drop(indexer.Host, indexer.MakeRange(0, 10, 100))
		} else {
			b.Claim(indexer.Host, indexer.MakeRange(0, 10, 100))
		}
		l.Apply(s.b.Frame())
	}
	seqs := [][]uint64{sequence(2, 40), sequence(3, 70)}
	work := func() {
		r.MatchSets(indexer.Query{Locals: path}, 0, &out)
		host(false)
		r.MatchSets(indexer.Query{Locals: path}, 0, &out)
		scorer.ScoreSets(r, &read, &out)
		host(true)
		s.store(1, 0, indexer.Parent{}, seqs[0])
		s.store(1, 40, indexer.Parent{}, seqs[1])
		s.drop(1, 30, 1)
		s.drop(1, 50, 60)
		s.drop(1, 0, 30)
		s.drop(1, 31, 19)
	}
	for range 500 {
		work()
	}
	if n := testing.AllocsPerRun(500, work); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
