package tree

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// churn is a fixture with a popular chain whose tail is continuously trimmed and regrown with different blocks.
// Thousands of slots hold its prefix, so reading the coverage takes longer than a tail exists.
//
// Slots 0 and 1 alternate, because only the sole full holder may extend a chain. Slot 0 extends it with the
// query's blocks, and slot 1 with other blocks. The remaining slots never change.
//
//	0           8              12                   24
//	|-----------|--------------|--------------------|
//	 all slots   slot 0 or 1    that slot's tail
type churn struct {
	l      *Lane
	query  []uint64 // the path of slot 0
	other  []uint64 // the path of slot 1
	steady int      // number of slots that never change
}

const (
	churnShared = 8  // blocks that all slots always hold
	churnHead   = 12 // blocks that the paths of slots 0 and 1 share
	churnLen    = 24
)

func newChurn(t *testing.T, steady int) *churn {
	c := &churn{l: openTest(t, LaneConfig{}), steady: steady}
	c.query = sequence(1, churnLen)
	c.other = append(append([]uint64{}, c.query[:churnHead]...), sequence(2, churnLen-churnHead)...)
	for s := range steady + 2 {
		n := churnShared
		if s == 0 {
			n = churnHead
		}
		(&sender{l: c.l, slot: indexer.Slot(s)}).store(0, 0, indexer.Parent{}, c.query[:n])
	}
	return c
}

// write alternates between slots 0 and 1 until stop is set.
func (c *churn) write(stop *atomic.Bool) {
	senders := [2]sender{{l: c.l, slot: 0}, {l: c.l, slot: 1}}
	paths := [2][]uint64{c.query, c.other}
	for turn := 1; !stop.Load(); turn ^= 1 {
		s, path := &senders[turn], paths[turn]
		s.store(0, churnShared, indexer.Parent{}, path[churnShared:churnHead])
		senders[turn^1].drop(0, churnShared, churnHead-churnShared)
		for range 50 {
			s.store(0, churnHead, indexer.Parent{}, path[churnHead:])
			s.drop(0, churnHead, churnLen-churnHead)
		}
	}
}

// check verifies that each slot's score is between the depth that it always holds and the most that it ever
// holds.
func (c *churn) check(t *testing.T, out *reference.Scores) bool {
	t.Helper()
	seen := make([]bool, c.steady+2)
	for _, row := range out.Rows {
		most := uint32(churnShared)
		switch row.Slot {
		case 0:
			most = churnLen
		case 1:
			most = churnHead
		}
		if seen[row.Slot] || row.Depth < churnShared || row.Depth > most {
			t.Errorf("slot %d: depth %d, justified are %d to %d (again: %v)", row.Slot, row.Depth, churnShared, most, seen[row.Slot])
			return false
		}
		seen[row.Slot] = true
	}
	if len(out.Rows) != len(seen) || len(out.Tiers) != 0 {
		t.Errorf("%d slots and %d tier rows in a result, want %d and none", len(out.Rows), len(out.Tiers), len(seen))
		return false
	}
	return true
}

// TestChurningEnd checks that a result includes every slot and no block that was never held, however fast the
// tail of a chain changes.
func TestChurningEnd(t *testing.T) {
	for _, steady := range []int{3, 2000, 8000} {
		c := newChurn(t, steady)
		var stop atomic.Bool
		var wg sync.WaitGroup
		wg.Go(func() { c.write(&stop) })
		r := c.l.NewReader()
		var out reference.Scores
		// Count the drops that overlap a query, because on a busy machine the two goroutines may rarely run
		// together.
		met, end := uint64(0), time.Now().Add(time.Second)
		for met < 20_000 && time.Now().Before(end) {
			before := load(&c.l.drops.now)
			reference.Match(r, indexer.Query{Locals: c.query}, &out)
			met += min(load(&c.l.drops.now)-before, 100)
			if !c.check(t, &out) {
				break
			}
		}
		stop.Store(true)
		wg.Wait()
		r.Close()
	}
}

// TestTailTrimmedDuringQuery trims a chain and stores different blocks in its place, after a query has matched
// the chain and before it reads the coverage.
func TestTailTrimmedDuringQuery(t *testing.T) {
	for _, steady := range []int{3, 200} {
		c := newChurn(t, steady)
		a, b := sender{l: c.l, slot: 0}, sender{l: c.l, slot: 1}
		a.store(0, churnHead, indexer.Parent{}, c.query[churnHead:])
		r := c.l.NewReader()
		defer r.Close()
		r.enter(c.l)
		root, _ := r.root(c.l, 0, 0, 0)
		chain, n, _, ok := r.child(c.l, root, 0, c.query, c.l.childHash(root, 0, c.query[0]))
		if !ok || n != churnLen {
			t.Fatalf("the chain has %d blocks of the query, want %d", n, churnLen)
		}
		a.drop(0, churnHead, churnLen-churnHead)
		b.store(0, churnShared, indexer.Parent{}, c.other[churnShared:churnHead])
		a.drop(0, churnShared, churnHead-churnShared)
		for range 100 { // enough operations to trigger reclaim
			b.store(0, churnHead, indexer.Parent{}, c.other[churnHead:])
			b.drop(0, churnHead, churnLen-churnHead)
		}
		b.store(0, churnHead, indexer.Parent{}, c.other[churnHead:])
		var out indexer.Table
		left, active, ok := r.enterChain(c.l, c.l.arena.header(chain), 0, uint32(n), &out)
		if !ok || left != churnHead || !active || r.active[0] != 2 || out.Len() != steady+1 {
			t.Errorf("%d blocks are left, %b hold them, %d hold less", left, r.active[0], out.Len())
		}
		r.leave()
		// Once the reader has unpinned, the chain grows in place again.
		b.drop(0, churnHead, churnLen-churnHead)
		for range 2 * reclaimTicks {
			b.store(1, 0, indexer.Parent{}, c.other[:1])
			b.drop(1, 0, 1)
		}
		b.store(0, churnHead, indexer.Parent{}, c.other[churnHead:])
		if n := c.l.arena.header(chain).length(); n != churnLen {
			t.Errorf("the chain has %d blocks after the reader left, want %d", n, churnLen)
		}
	}
}
