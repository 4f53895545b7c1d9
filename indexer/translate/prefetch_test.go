package translate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Calls of Ahead must not change the frames, whenever they occur and whether or not the hints are true.
func TestAheadChangesNothing(t *testing.T) {
	for _, k := range allKernels() {
		for seed := range uint64(20) {
			var frames [2][]indexer.Frame
			for hints := range frames {
				sc := NewScratch()
				sc.kernel = k.kernel
				tr := New(Config{Scratch: sc, Partition: func(first uint64) indexer.PartitionID { return indexer.PartitionID(first % 3) }})
				wrong := rand.New(rand.NewPCG(seed, 2))
				hint := func(hasParent bool, parent uint64, engines []uint64) {
					if hints == 0 {
						return
					}
					for wrong.IntN(3) == 0 {
						other := make([]uint64, wrong.IntN(600))
						for i := range other {
							other[i] = wrong.Uint64()
						}
						tr.Ahead(wrong.IntN(2) == 0, wrong.Uint64(), other)
					}
					tr.Ahead(hasParent, parent, engines)
				}
				hintedStream(rand.New(rand.NewPCG(seed, 1)), tr, hint, func(f indexer.Frame) error {
					frames[hints] = append(frames[hints], slices.Clone(f))
					return nil
				})
				if err := tr.audit(); err != nil {
					t.Fatalf("%s, seed %d: %v", k.name, seed, err)
				}
				tr.Close()
				hint(true, 1, []uint64{1, 2})
			}
			if !slices.EqualFunc(frames[0], frames[1], slices.Equal[indexer.Frame]) {
				t.Fatalf("%s, seed %d: %d frames without hints, %d with them, or others", k.name, seed, len(frames[0]), len(frames[1]))
			}
			if len(frames[0]) < 100 {
				t.Fatalf("%s, seed %d: only %d frames", k.name, seed, len(frames[0]))
			}
		}
	}
}

// hintedStream grows, shrinks and clears a slot. It calls hint for each store and removal before the batch,
// and again with other hashes within it.
func hintedStream(rng *rand.Rand, tr *Translator, hint func(bool, uint64, []uint64), emit func(indexer.Frame) error) {
	var held []uint64
	for seq := range uint64(150) {
		var event func()
		switch k := rng.IntN(100); {
		case k == 0:
			held, event = nil, func() { tr.Clear(indexer.AllTiers) }
		case k < 40 && len(held) > 0:
			n := 1 + rng.IntN(len(held))
			gone := held[len(held)-n:]
			held = held[:len(held)-n]
			hint(false, 0, gone)
			event = func() { tr.Remove(indexer.Device, gone) }
		default:
			s := Store{Tier: indexer.Device, Engines: make([]uint64, 1+rng.IntN(400))}
			if len(held) > 0 {
				s.HasParent, s.Parent = true, held[len(held)-1]
			}
			s.Content = blockhash.Content{Locals: make([]uint64, len(s.Engines))}
			for i := range s.Engines {
				s.Engines[i], s.Content.Locals[i] = rng.Uint64(), rng.Uint64()
			}
			held = append(held, s.Engines...)
			hint(s.HasParent, s.Parent, s.Engines)
			event = func() {
				if out := tr.Store(s); out.Err != nil || out.Stored != len(s.Engines) {
					panic(fmt.Sprintf("store of %d new blocks: %+v", len(s.Engines), out))
				}
			}
		}
		tr.Begin(seq + 1)
		hint(false, 0, held[:min(len(held), 50)])
		event()
		if err := tr.End(emit); err != nil {
			panic(err)
		}
	}
}
