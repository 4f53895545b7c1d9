package translate

import (
	"runtime"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// below is a block below a parent that nobody knows.
func below(i int) Store {
	return Store{
		HasParent: true, Parent: 7, Engines: []uint64{uint64(i+10) * tagMul},
		Content: blockhash.Content{Tokens: make([]uint32, 16), BlockSize: 16, Window: 16},
	}
}

// Whoever is registered late has thousands of prompts below one block that is not known: each
// of them comes and goes at the same cost.
func TestManyOrphansOfOneParent(t *testing.T) {
	tr := New(Config{Partition: one, BlockSize: 16})
	tr.Begin(8)
	var hashes []uint64
	for i := range defaultMaxOrphanBlocks {
		hashes = append(hashes, below(i).Engines...)
		tr.Store(below(i))
	}
	spent := stopwatch(t)
	for i := range 5000 { // each pushes the oldest out
		tr.Store(below(defaultMaxOrphanBlocks + i))
	}
	if out := tr.Remove(indexer.Device, hashes); out.Forgotten != defaultMaxOrphanBlocks-5000 {
		t.Errorf("%+v", out)
	}
	if took := spent(); took > 5*time.Second { // with a walk along all of them: minutes
		t.Errorf("%v", took)
	}
	must(t, tr)
}

// A batch may have a million clears. Those of a tier in which there is nothing say nothing and
// cost nothing, whatever waits or is held in others.
func TestClearsOfNothing(t *testing.T) {
	tr := New(Config{Partition: one, BlockSize: 16})
	tr.Begin(8)
	tr.Store(chain(0, 100, 50))
	for i := range defaultMaxOrphanBlocks {
		tr.Store(below(i))
	}
	must(t, tr)
	tr.Begin(16)
	spent := stopwatch(t)
	for range 100_000 {
		tr.Clear(indexer.Host)
	}
	if took := spent(); took > 5*time.Second { // with a look at each orphan: minutes
		t.Errorf("%v", took)
	}
	frames := 0
	if err := tr.End(func(indexer.Frame) error { frames++; return nil }); err != nil || frames > 0 {
		t.Errorf("%d frames: %v", frames, err)
	}
}

// A clear of a tier with little in it names what goes: to clear the tier would cost every owner
// a look at all that the slot has.
func TestClearOfLittle(t *testing.T) {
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

// Clears between stores of one block cost that block, however much the slot has in other tiers.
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
	if took := spent(); took > 5*time.Second { // with a look at each block or copy: a minute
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
