package dump

import (
	"context"
	"maps"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/event"
)

func add(c *Cache, kind event.Kind, tier indexer.Tier, parent, hash uint64) {
	c.Add(&event.Batch{Events: []event.Event{{Kind: kind, Tier: tier, HasParent: parent != 0, Parent: parent, Hashes: []uint64{hash}, Locals: &[]uint64{^hash}}}})
}

// Whatever the order of a dump, its pieces are bounded, have parents first, and add exactly what the index lacks.
func TestPiecesCompleteTheIndex(t *testing.T) {
	for seed := range uint64(300) {
		rnd, c := rand.New(rand.NewPCG(seed, 1)), NewCache(seed, 1000)
		parents := make([]uint64, 200)
		for h := 1; h < len(parents); h++ {
			parents[h] = uint64(max(0, h-1-rnd.IntN(4)))
		}
		held, indexed := map[uint64]indexer.TierMask{}, map[uint64]indexer.TierMask{}
		for range rnd.IntN(1000) {
			h, tier := 1+rnd.Uint64N(199), indexer.Tier(rnd.IntN(2))
			switch n := rnd.IntN(1000); {
			case n == 0:
				add(c, event.Cleared, indexer.AllTiers, 0, 0)
				clear(held)
			case n < 200:
				add(c, event.Removed, tier, 0, h)
				held[h] &^= tier.Mask()
			default:
				add(c, event.Stored, tier, parents[h], h)
				held[h] |= tier.Mask()
			}
		}
		maps.DeleteFunc(held, func(_ uint64, m indexer.TierMask) bool { return m == 0 })
		for h := range uint64(200) {
			if kept := c.Keep(h, indexer.TierMask(rnd.Uint64N(1+seed%4))); kept != 0 {
				indexed[h] = kept
			}
		}
		var p Piece
		for unused := 0; unused == 0; {
			steps := 1 + rnd.IntN(20)
			unused = c.Next(&p, steps, 16)
			for _, ev := range p.Events {
				above := ev.Parent
				for i, h := range ev.Hashes {
					early := held[above] != 0 && indexed[above] == 0
					if early || above != parents[h] || (*ev.Locals)[i] != ^h || indexed[h].Has(ev.Tier) || len(p.hashes) > steps {
						t.Fatalf("seed %d: block %d of %+v", seed, h, ev)
					}
					indexed[h], above = indexed[h]|ev.Tier.Mask(), h
				}
			}
		}
		if !maps.Equal(indexed, held) || c.Blocks() != uint64(len(held)) {
			t.Fatalf("seed %d: %d blocks %v, want %v", seed, c.Blocks(), indexed, held)
		}
	}
}

func TestCycleEnds(t *testing.T) {
	c := NewCache(0, 10)
	add(c, event.Stored, indexer.Host, 1, 2)
	add(c, event.Stored, indexer.Host, 2, 1)
	var p Piece
	if c.Next(&p, 100, 16) == 0 || len(p.hashes) != 2 {
		t.Errorf("%+v", p)
	}
}

func TestPoolAdmitsFewerCachesOnAFullNode(t *testing.T) {
	for needed, want := range map[uint64]int{0: 7, 40 << 20: 2, 64 << 20: 1} {
		synctest.Test(t, func(t *testing.T) {
			p := Pool{Usage: func() budget.Usage { return budget.Usage{Budget: 64 << 20, Needed: needed} }}
			ctx, cancel := context.WithTimeout(t.Context(), pollEvery+time.Millisecond)
			defer cancel()
			if _, err := p.Open(ctx, 1<<30); err != nil { // a large one blocks no other
				t.Fatal(err)
			}
			open := 0
			for ; open < 20; open++ {
				if _, err := p.Open(ctx, 1<<20/BlockBytes); err != nil {
					break
				}
			}
			synctest.Wait()
			if open != want || !p.TakeGarbage(1<<20) || p.TakeGarbage(1) {
				t.Errorf("%d bytes needed: %d caches, want %d; %d bytes stay reserved", needed, open, want, p.shared)
			}
		})
	}
}
