package translate

import (
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// One run grows and loses ranges in either direction. Each block behind a removed one must still name its parent, and
// nothing may remain of the holes once the run has ended.
func TestRemovedParentsKeepTheirHashes(t *testing.T) {
	for seed := range uint64(300) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		tr := New(Config{KeepParents: true, Partition: func(uint64) indexer.PartitionID { return 0 }})
		tier := indexer.Tier(seed % 2)
		var held []bool // by position; the hash of position p is p+1
		grow := func() {
			s := Store{Tier: tier, HasParent: len(held) > 0, Parent: uint64(len(held))}
			for range 1 + rnd.IntN(40) {
				held = append(held, true)
				s.Engines = append(s.Engines, uint64(len(held)))
			}
			s.Content = blockhash.Content{Locals: s.Engines}
			tr.Store(s)
		}
		remove := func(from, n int) {
			var hashes []uint64
			backward := rnd.IntN(2) == 0
			for i := range n {
				p := from + i
				if backward {
					p = from + n - 1 - i
				}
				held[p] = false
				hashes = append(hashes, uint64(p+1))
			}
			tr.Remove(tier, hashes)
		}
		tr.Begin(1)
		grow()
		for range 30 {
			if held[len(held)-1] && rnd.IntN(2) == 0 {
				grow()
			}
			from := rnd.IntN(len(held))
			remove(from, min(1+rnd.IntN(12), len(held)-from))
			names := tr.Names()
			for p := 1; p < len(held); p++ {
				if !held[p] || held[p-1] {
					continue
				}
				x := indexer.Extent{Start: uint32(p), Engines: []uint64{uint64(indexer.NameOf(0, 0, uint32(p)))}}
				x.Parent.Engine = uint64(indexer.NoName)
				if names.Resolve(&x); x.Parent.Engine != uint64(p) {
					t.Fatalf("seed %d: position %d has the parent %d", seed, p, x.Parent.Engine)
				}
			}
		}
		if remove(0, len(held)); tr.holes.bytes() > 0 {
			t.Fatalf("seed %d: the holes %v outlast their run", seed, tr.holes)
		}
		tr.Close()
	}
}

// The longest run loses every other unit, and then all but its last one.
func TestMemoryFollowsTheHoles(t *testing.T) {
	tr := New(Config{KeepParents: true, Partition: func(uint64) indexer.PartitionID { return 0 }})
	defer tr.Close()
	hashes := make([]uint64, indexer.MaxRunLength)
	for p := range hashes {
		hashes[p] = uint64(p + 1)
	}
	removeEveryOtherUnit := func(from int) {
		for p := from; p < len(hashes)-4; p += 8 {
			tr.Remove(indexer.Device, hashes[p:p+4])
		}
	}
	tr.Begin(1)
	tr.Store(Store{Engines: hashes, Content: blockhash.Content{Locals: hashes}})
	removeEveryOtherUnit(0)
	if got, holes := tr.Stats().HeapBytes, uint64(len(hashes)/8); got < 16*holes || got > 32*holes {
		t.Errorf("%d holes are reported as %d bytes", holes, got)
	}
	removeEveryOtherUnit(4)
	if got := tr.Stats().HeapBytes; got > 200 {
		t.Errorf("one hole takes %d bytes", got)
	}
	tr.Clear(indexer.AllTiers)
	if got := tr.Stats().HeapBytes; got > 0 {
		t.Errorf("%d bytes outlast a clear", got)
	}
}
