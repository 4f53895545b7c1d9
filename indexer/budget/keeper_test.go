package budget

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

const mib = 1 << 20

// node is a process with a budget of 1,000 MiB, of which 875 are usable. Its fields are in MiB.
type node struct {
	blocks, other, garbage, spare float64
	scattered                     bool // freed blocks stay resident
	holes, dropped                float64
}

func (n *node) resident() float64               { return n.blocks + n.other + n.garbage + n.spare + n.holes }
func (n *node) Memory() (budget, needed uint64) { return 1000 * mib, uint64(n.resident() * mib) }
func (n *node) Reclaim()                        { n.garbage = 0 }
func (n *node) store(size float64)              { n.blocks, n.holes = n.blocks+size, max(0, n.holes-size) }

func (n *node) keeper() *Keeper {
	return &Keeper{
		Process: n, Index: func() indexer.Stats { return indexer.Stats{} }, Publish: func(Usage) {},
		Ingest:    func() uint64 { return uint64(n.blocks * mib) },
		Economize: func(context.Context) { n.spare = 0 },
		Drop: func(_ context.Context, e Excess) {
			size := n.blocks * e.Share
			n.blocks, n.dropped = n.blocks-size, n.dropped+size
			if n.scattered {
				n.holes += size
			}
		},
	}
}

func TestBlocksAreGivenUpLast(t *testing.T) {
	for name, c := range map[string]struct {
		node
		want int
	}{
		"below the limit":         {node{blocks: 770, other: 100}, 0},
		"garbage":                 {node{blocks: 700, other: 100, garbage: 150}, 0},
		"caches":                  {node{blocks: 700, other: 100, spare: 150}, 0},
		"the excess and a margin": {node{blocks: 800, other: 100}, 42},
		"a lowered budget":        {node{blocks: 4000, other: 100}, 3242},
		"too few blocks to help":  {node{blocks: 50, other: 900}, 0},
	} {
		k := c.keeper()
		for range 20 {
			k.step(t.Context())
		}
		if int(c.dropped) != c.want {
			t.Errorf("%s: dropped %.1f MiB, want %d", name, c.dropped, c.want)
		}
	}
}

func TestAGrowingNodeStaysFull(t *testing.T) {
	for _, scattered := range []bool{false, true} {
		n := &node{blocks: 770, other: 100, scattered: scattered}
		k := n.keeper()
		for i := range 5000 {
			n.store(float64(i % 7))
			k.step(t.Context())
			if n.resident() > 890 || n.blocks < 750 {
				t.Fatalf("step %d: %+v", i, n)
			}
		}
	}
}

func TestCacheLimitFreesTheExcessAndNoMore(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		sizes := make([]uint64, 1+rnd.IntN(20))
		for i := range sizes {
			sizes[i] = 1 + rnd.Uint64N(1<<rnd.IntN(30))
		}
		above := func(limit uint64) (n float64) {
			for _, size := range sizes {
				n += float64(size - min(size, limit))
			}
			return n
		}
		e := Excess{Share: 1 - rnd.Float64()}
		limit, ok := e.CacheLimit(slices.Clone(sizes))
		if want := e.Share * above(0); !ok || above(limit) < want || above(limit+1) >= want {
			t.Fatalf("share %v of %v: limit %d, %v", e.Share, sizes, limit, ok)
		}
	}
	if _, ok := (Excess{Share: 0.1, Held: 1000}).CacheLimit([]uint64{100}); ok {
		t.Error("one rank pays for the ranks that are failing over")
	}
}

// Streams and replays each get ForBacklog, and both together must leave a full node within its budget.
func TestInputYieldsToDropping(t *testing.T) {
	for needed := uint64(100); needed < 950; needed += 10 {
		backlog := uint64(Usage{Budget: 1000 * mib, Needed: needed * mib}.ForBacklog())
		if backlog == 0 || needed*mib+2*backlog > 1000*mib || Outrun(&node{blocks: float64(needed)}) != (needed > 900) {
			t.Errorf("with %d MiB needed: a backlog of %d bytes, or the wrong urgency", needed, backlog)
		}
	}
}
