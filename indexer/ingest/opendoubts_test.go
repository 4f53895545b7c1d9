package ingest

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// An LRU cache has some blocks that the index lacks. The doubt must last as long as one of them, and then end.
func TestRaisedDoubtOutlastsItsBlocks(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		capacity := 1 + rng.IntN(50)
		indexed := make([]bool, 1+rng.IntN(capacity)) // the least recently used block first
		var held TierCounts
		for i := range indexed {
			indexed[i] = rng.IntN(3) == 0
			if indexed[i] {
				held[indexer.Device]++
			}
		}
		var l OpenDoubts
		l.Raise(catalog.DoubtMissedStores, indexer.AllTiers.Mask())
		for range 3 * capacity {
			l.Review(held)
			if l.All() == 0 && slices.Contains(indexed, false) {
				t.Fatalf("seed %d: the doubt has ended, but the index lacks blocks of %v", seed, indexed)
			}
			indexed = append(indexed, true)
			held[indexer.Device]++
			if len(indexed) > capacity {
				if indexed[0] {
					held[indexer.Device]--
					l.NoteEvicted(indexer.Device, 1)
				}
				indexed = indexed[1:]
			}
		}
		l.Review(held)
		if l.All() != 0 {
			t.Fatalf("seed %d: the doubt has outlasted two whole caches", seed)
		}
	}
}

func TestEachTierEndsByItself(t *testing.T) {
	held := TierCounts{indexer.Device: 2, indexer.Host: 8}
	var l OpenDoubts
	want := func(when string, d catalog.Doubts) {
		t.Helper()
		if l.Review(held); l.All() != d {
			t.Fatalf("%s: %q, want %q", when, l.All(), d)
		}
	}
	l.Raise(catalog.DoubtMissedStores|catalog.DoubtNoRemovals, indexer.AllTiers.Mask())
	l.Raise(catalog.DoubtUnusableStores, indexer.Device.Mask())
	want("raised", catalog.DoubtMissedStores|catalog.DoubtNoRemovals|catalog.DoubtUnusableStores)
	l.NoteEvicted(indexer.Host, 9)
	want("the device still offloads", catalog.DoubtMissedStores|catalog.DoubtNoRemovals|catalog.DoubtUnusableStores)
	l.NoteEvicted(indexer.Device, 3)
	want("the device is replaced", catalog.DoubtMissedStores|catalog.DoubtNoRemovals)
	l.NoteEvicted(indexer.Host, 9)
	want("host memory is replaced", catalog.DoubtNoRemovals)
	l.NoteClear(indexer.AllTiers.Mask())
	want("cleared", 0)
}
