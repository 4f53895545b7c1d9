package translate

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/indexer"
)

// TestChurn stores thousands of blocks, removes them in varied orders and stores them again. Chunks are
// released and reused, tables grow and shrink, and short tags cause false candidates. The engine's hashes
// identify prefixes, so a set of hashes is a sufficient model.
func TestChurn(t *testing.T) {
	steps := 500
	if *long {
		steps = 5000
	}
	for _, idBits := range []int{0, maxIDBits} {
		for _, k := range allKernels() {
			t.Run(fmt.Sprintf("%s/ids=%d", k.name, idBits), func(t *testing.T) {
				t.Parallel()
				churn(t, k.kernel, idBits, steps)
			})
		}
	}
}

func churn(t *testing.T, k kernel, idBits, steps int) {
	rng := rand.New(rand.NewPCG(7, uint64(idBits)))
	o := newOwner()
	sc := NewScratch()
	sc.kernel, sc.minIDBits = k, idBits
	tr := New(Config{Memory: NewMemory(), Scratch: sc, Partition: func(f uint64) indexer.PartitionID { return indexer.PartitionID(f % 5) }})
	type path struct{ hashes []uint64 } // root first; each hash identifies its whole prefix
	var paths []path
	truth := map[uint64]indexer.TierMask{}
	var held []uint64
	target := 4000
	for step := range steps {
		tr.Begin(uint64(step))
		if step%150 == 149 {
			target = []int{9000, 300, 5000}[step/150%3]
		}
		// Extend a path or start a new one. Earlier blocks of the path may have been evicted.
		var p path
		if len(paths) > 0 && rng.IntN(3) > 0 {
			from := paths[rng.IntN(len(paths))].hashes
			p.hashes = append(p.hashes, from[:1+rng.IntN(len(from))]...)
		}
		k := len(p.hashes)
		for k > 0 && truth[p.hashes[k-1]] == 0 {
			k-- // an engine stores only below a block that it holds
		}
		p.hashes = p.hashes[:k]
		var prev uint64
		if k > 0 {
			prev = p.hashes[k-1]
		}
		tier := indexer.Tier(max(0, rng.IntN(12)-8))
		s := Store{Tier: tier, HasParent: k > 0, Parent: prev}
		again := 0
		if k > 0 && rng.IntN(4) == 0 {
			again = min(k-1, rng.IntN(20)) // repeat some blocks that are already stored
			if s.HasParent = k-again-1 >= 0; s.HasParent {
				s.Parent = p.hashes[k-again-1]
			}
			s.Engines = append(s.Engines, p.hashes[k-again:]...)
		}
		for range 1 + rng.IntN(120) {
			h := oplist.Mix(prev*31 + rng.Uint64N(50) + uint64(len(p.hashes))<<48)
			p.hashes = append(p.hashes, h)
			s.Engines = append(s.Engines, h)
			prev = h
		}
		for _, h := range s.Engines {
			s.Content.Locals = append(s.Content.Locals, h^1)
		}
		if s.HasParent && truth[s.Parent] == 0 {
			tr.End(o.apply)
			continue
		}
		if out := tr.Store(s); out.Err != nil {
			// This generator's hashes could repeat on one path.
			if !errors.Is(out.Err, ErrRejected) {
				t.Fatal(out.Err)
			}
			t.Fatalf("step %d: %v", step, out.Err)
		}
		for _, h := range s.Engines {
			if truth[h] == 0 {
				held = append(held, h)
			}
			truth[h] |= tier.Mask()
		}
		paths = append(paths, p)
		if len(paths) > 300 {
			paths = paths[100:]
		}
		// Evict the oldest hashes in reverse order, or random ones.
		for len(truth) > target {
			var gone []uint64
			n := min(1+rng.IntN(700), len(held))
			if rng.IntN(3) == 0 {
				rng.Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
			}
			for i := n - 1; i >= 0; i-- {
				gone = append(gone, held[i])
			}
			if rng.IntN(4) == 0 {
				gone = append(gone, gone[0], rng.Uint64())
			}
			held = append(held[:0], held[n:]...)
			for tier := range indexer.Tier(indexer.NumTiers) {
				want := 0
				for i, h := range gone {
					if i < n && truth[h].Has(tier) {
						want++
					}
				}
				if out := tr.Remove(tier, gone); out.Dropped != want {
					t.Fatalf("step %d: %d dropped, want %d", step, out.Dropped, want)
				}
			}
			for _, h := range gone {
				delete(truth, h)
			}
		}
		if err := tr.End(o.apply); err != nil {
			t.Fatal(err)
		}
		if step%100 == 0 || step == steps-1 {
			checkTruth(t, tr, o, truth)
		}
	}
	if n := len(tr.blocks.chunks) - tr.blocks.holes; n*chunkUnits > len(truth)+10*chunkUnits {
		t.Errorf("%d chunks for %d blocks", n, len(truth))
	}
	tr.Begin(1 << 30)
	tr.Clear(indexer.AllTiers)
	if err := tr.End(o.apply); err != nil {
		t.Fatal(err)
	}
	checkTruth(t, tr, o, map[uint64]indexer.TierMask{})
	tr.Close()
}

func checkTruth(t *testing.T, tr *Translator, o *owner, truth map[uint64]indexer.TierMask) {
	t.Helper()
	if err := tr.audit(); err != nil {
		t.Fatal(err)
	}
	if int(tr.Stats().Mapped) != len(truth) || o.names() != len(truth) {
		t.Fatalf("%d mapped, %d names, want %d", tr.Stats().Mapped, o.names(), len(truth))
	}
	for h, tiers := range truth {
		id := tr.blocks.find(h)
		if id == 0 || tr.blocks.tiers(id) != tiers {
			t.Fatalf("hash %#x: block %d, want tiers %b", h, id, tiers)
		}
	}
	perTier := [indexer.NumTiers]int{}
	for _, m := range o.covered() {
		for tier := range perTier {
			if m.Has(indexer.Tier(tier)) {
				perTier[tier]++
			}
		}
	}
	for tier, n := range tr.Stats().Held {
		if perTier[tier] != int(n) {
			t.Fatalf("tier %d: %d covered, held %d", tier, perTier[tier], n)
		}
	}
}

// In a small table, the spill filters of all buckets eventually share a bit. A search for an absent hash with
// that bit must end after it has visited every bucket once.
func TestSearchTerminatesInSmallTable(t *testing.T) {
	for _, k := range allKernels() {
		for _, size := range []struct{ held, store int }{{12, 5}, {43, 10}, {56, 10}} {
			rng := rand.New(rand.NewPCG(uint64(size.held), 9))
			sc := NewScratch()
			sc.kernel = k.kernel
			tr := New(Config{Scratch: sc, Partition: one})
			var held []uint64
			shared := 0
			for step := uint64(0); step < 12_000 && shared < 200; step++ {
				tr.Begin(step)
				s := chain(0, 0, 1+rng.IntN(size.store))
				for i := range s.Engines {
					s.Engines[i] = rng.Uint64()
				}
				if out := tr.Store(s); out.Stored != len(s.Engines) {
					t.Fatalf("%s, %+v, step %d: %+v", k.name, size, step, out)
				}
				held = append(held, s.Engines...)
				if over := len(held) - size.held; over > 0 {
					gone := append([]uint64{rng.Uint64(), rng.Uint64()}, held[:over]...) // plus two unknown hashes
					if out := tr.Remove(0, gone); out.Dropped != over || out.Unknown != 2 {
						t.Fatalf("%s, %+v, step %d: %+v", k.name, size, step, out)
					}
					held = held[over:]
				}
				if tr.Lookup(rng.Uint64()) != HashUnknown {
					t.Fatal("a hash is known that nobody stored")
				}
				must(t, tr)
				common := ^uint32(spillMask)
				for b := range tr.blocks.buckets {
					common &= tr.blocks.bucket(b)[bucketSlots]
				}
				if common != 0 {
					shared++
				}
			}
			if shared == 0 && size.held > 12 {
				t.Errorf("%s, %+v: the filters never had a bit in common", k.name, size)
			}
		}
	}
}
