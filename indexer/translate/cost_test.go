package translate

import (
	"runtime"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// orphanStore returns a store of one block. All such blocks have the same unknown parent.
func orphanStore(i int) Store {
	return Store{
		HasParent: true, Parent: 7, Engines: []uint64{uint64(i+10) * tagMul},
		Content: blockhash.Content{Tokens: make([]uint32, 16), BlockSize: 16, Window: 16},
	}
}

// A worker that is registered late can have thousands of prompts below one unknown block. Adding or removing
// one of these orphans must take constant time.
func TestManyOrphansOfOneParent(t *testing.T) {
	tr := New(Config{Partition: one, BlockSize: 16})
	tr.Begin(8)
	var hashes []uint64
	for i := range defaultMaxOrphanBlocks {
		hashes = append(hashes, orphanStore(i).Engines...)
		tr.Store(orphanStore(i))
	}
	spent := stopwatch(t)
	for i := range 5000 { // each evicts the oldest orphan
		tr.Store(orphanStore(defaultMaxOrphanBlocks + i))
	}
	if out := tr.Remove(indexer.Device, hashes); out.Forgotten != defaultMaxOrphanBlocks-5000 {
		t.Errorf("%+v", out)
	}
	if took := spent(); took > 5*time.Second { // scanning all siblings takes minutes
		t.Errorf("%v", took)
	}
	must(t, tr)
}

// A batch may contain a million clears. A clear of an empty tier must emit no frame and take constant time,
// however many blocks and orphans other tiers hold.
func TestClearOfEmptyTier(t *testing.T) {
	tr := New(Config{Partition: one, BlockSize: 16})
	tr.Begin(8)
	tr.Store(chain(0, 100, 50))
	for i := range defaultMaxOrphanBlocks {
		tr.Store(orphanStore(i))
	}
	must(t, tr)
	tr.Begin(16)
	spent := stopwatch(t)
	for range 100_000 {
		tr.Clear(indexer.Host)
	}
	if took := spent(); took > 5*time.Second { // scanning all orphans takes minutes
		t.Errorf("%v", took)
	}
	frames := 0
	if err := tr.End(func(indexer.Frame) error { frames++; return nil }); err != nil || frames > 0 {
		t.Errorf("%d frames: %v", frames, err)
	}
}

// A clear of a tier with few blocks is sent as ranges, because a clear makes every owner scan the whole replica.
func TestClearOfSmallTier(t *testing.T) {
	for _, lower := range []int{1, 9, 10, 100, 160} {
		o := newOwner()
		tr := New(Config{Partition: one, BlockSize: 1})
		defer tr.Close()
		tr.Begin(1)
		tr.Store(chain(0, 100, 160))
		s := chain(0, 100, lower)
		s.Tier = indexer.Host
		tr.Store(s)
		if err := tr.End(o.apply); err != nil {
			t.Fatal(err)
		}
		tr.Begin(2)
		if out := tr.Clear(indexer.Host); out.Dropped != lower {
			t.Errorf("%+v, want %d dropped", out, lower)
		}
		clears := 0
		err := tr.End(func(f indexer.Frame) error {
			var op indexer.Op
			for off := f.Next(0, &op); off != 0; off = f.Next(off, &op) {
				if op.Kind == indexer.OpClear {
					clears++
				}
			}
			return o.apply(f)
		})
		if err != nil {
			t.Fatal(err)
		}
		if few := lower < 10; few != (clears == 0) {
			t.Errorf("%d of 160 blocks: %d clears", lower, clears)
		}
		held := map[indexer.Tier]int{}
		for _, c := range o.parts[0].cover {
			for tier, n := range c {
				held[tier] += n
			}
		}
		if held[indexer.Device] != 160 || held[indexer.Host] != 0 {
			t.Errorf("%d of 160 blocks: the owner has %v", lower, held)
		}
		if err := tr.audit(); err != nil {
			t.Error(err)
		}
	}
}

// The cost of clearing a tier with one block must not depend on the blocks in other tiers.
func TestClearsBetweenStores(t *testing.T) {
	tr := New(Config{Partition: one, BlockSize: 1, CountCopies: true})
	defer tr.Close()
	const blocks = 200_000
	tr.Begin(8)
	for range 2 { // two copies of each
		for i := range blocks / 1000 {
			tr.Store(chain(0, uint64(i*1000+1), 1000))
		}
	}
	spent := stopwatch(t)
	s := chain(0, 1, 1)
	s.Tier = indexer.Host
	for range 20_000 {
		tr.Store(s)
		if out := tr.Clear(indexer.Host); out.Dropped != 1 {
			t.Fatalf("%+v", out)
		}
	}
	if took := spent(); took > 5*time.Second { // scanning all blocks or counts takes a minute
		t.Errorf("%v", took)
	}
	must(t, tr)
	if n := tr.copies.len(); n != blocks || tr.Stats().Held[indexer.Device] != blocks {
		t.Errorf("%d second copies are left, %+v", n, tr.Stats())
	}
}

// stopwatch measures the CPU time of the calling goroutine, which does not depend on the machine's load.
func stopwatch(t *testing.T) func() time.Duration {
	runtime.LockOSThread()
	t.Cleanup(runtime.UnlockOSThread)
	start := cpuTime()
	return func() time.Duration { return cpuTime() - start }
}
