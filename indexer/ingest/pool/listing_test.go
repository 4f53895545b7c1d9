package pool

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

type object struct{ block, rank int }

func (o object) key() []byte {
	return fmt.Appendf(nil, "m@tp_rank:%d@pcp0@dcp0@layers:0-1@group:0@%016x", o.rank, o.block)
}

// The master changes while it builds its list, while the list arrives, and while the inventory settles. Events arrive
// late and in order. Afterwards the inventory equals the master, whatever it had missed before.
func TestListingMergesWithEvents(t *testing.T) {
	const blocks, ranks = 8000, 5
	for seed := range uint64(4) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		inv := newInventory(Fleet{Parts: ranks})
		master := map[object]bool{}
		var inFlight []func()
		change := func(n int) {
			for range n {
				o, stored := object{rnd.IntN(blocks), rnd.IntN(ranks)}, rnd.IntN(5) > 0
				if master[o] = stored; !stored {
					delete(master, o)
				}
				inFlight = append(inFlight, func() {
					if stored {
						inv.Store(inv.Identify("", o.key()), indexer.Host)
					} else {
						inv.Remove(inv.Identify("", o.key()), indexer.Host)
					}
				})
			}
		}
		deliver := func(n int) {
			for _, event := range inFlight[:n] {
				event()
			}
			inFlight = inFlight[n:]
		}
		change(50_000)
		deliver(30_000)
		inFlight = inFlight[15_000:] // lost

		inv.BeginListing()
		change(2000)
		list := slices.Collect(maps.Keys(master))
		for piece := range slices.Chunk(list, 500) {
			change(100)
			deliver(rnd.IntN(len(inFlight) / 10))
			var lines []byte
			for _, o := range piece {
				lines = append(append(lines, o.key()...), '\n')
			}
			inv.List(lines, time.Time{})
		}
		inv.EndListing(State{}, Losses{Batches: true}, nil)
		for !inv.Settle(1000) {
			change(100)
			deliver(rnd.IntN(len(inFlight)))
		}
		deliver(len(inFlight))
		inv.Decide()
		inv.BeginReview()
		inv.Review(func(hash uint64, _ indexer.TierMask) bool { return hash < blocks })

		loadable := uint64(0)
		for block := range blocks {
			want := true
			for rank := range ranks {
				want = want && master[object{block, rank}]
			}
			if got := inv.Tiers(uint64(block)) != 0; got != want {
				t.Fatalf("seed %d: block %d is loadable: %v", seed, block, got)
			} else if got {
				loadable++
			}
		}
		if inv.Loadable() != loadable || loadable == 0 {
			t.Errorf("seed %d: %d blocks counted, want %d", seed, inv.Loadable(), loadable)
		}
		for o := range master {
			inv.Remove(inv.Identify("", o.key()), indexer.Host)
		}
		if inv.Loadable() != 0 || inv.Bytes() != 0 {
			t.Errorf("seed %d: %d blocks and %d bytes are left", seed, inv.Loadable(), inv.Bytes())
		}
	}
}

func TestIncompleteListRemovesNothing(t *testing.T) {
	inv := newInventory(Fleet{})
	store(t, inv, "7")
	inv.BeginListing()
	if inv.Settle(1 << 30); inv.Tiers(7) == 0 {
		t.Error("the block is gone")
	}
}

func TestListedObjectLeavesWithAnyTier(t *testing.T) {
	inv := newInventory(Fleet{})
	inv.BeginListing()
	inv.List([]byte("7\n"), time.Time{})
	inv.Decide()
	if c := inv.Remove(inv.Bare("", 7), indexer.Disk); c != (Change{Before: indexer.Host.Mask()}) {
		t.Errorf("%+v", c)
	}
}

// A removal that there is no memory to record must not be undone by the list.
func TestFullInventoryResurrectsNothing(t *testing.T) {
	limit := int64(0)
	inv := NewInventory(&Headroom{Limit: func() int64 { return limit }})
	inv.BeginListing()
	inv.Remove(inv.Bare("", 7), indexer.Host)
	limit = 1 << 20
	if refused := inv.List([]byte("7\n"), time.Time{}); refused != 1 || inv.Tiers(7) != 0 {
		t.Errorf("%d refused, tiers %v", refused, inv.Tiers(7))
	}
}

func TestLargeShardGrowsAndShrinks(t *testing.T) {
	const rows = 100_000
	inv := newInventory(Fleet{})
	hash := func(i uint64) uint64 { return inv.table.hashAt(3, i*mixer) }
	for i := range uint64(rows) {
		inv.Store(inv.Bare("", hash(i)), indexer.Host)
	}
	inv.Decide()
	if s := &inv.table.shards[3]; s.used != rows || s.mapped == nil {
		t.Fatalf("%d rows, %d bytes mapped", s.used, len(s.mapped))
	}
	for i := range uint64(rows) {
		if c := inv.Remove(inv.Bare("", hash(i)), indexer.Host); c.Before == 0 {
			t.Fatalf("row %d was lost", i)
		}
	}
	if inv.Bytes() != 0 {
		t.Errorf("%d bytes are left", inv.Bytes())
	}
}
