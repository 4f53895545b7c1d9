package tree

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// An event that drops or claims every second block of a long run must not rebuild the run's list of pieces for
// each block.
func TestManyHolesInOneEvent(t *testing.T) {
	for _, kind := range []indexer.OpKind{indexer.OpDrop, indexer.OpClaim} {
		took := func(n int) time.Duration {
			l := openTest(t, LaneConfig{})
			s := sender{l: l}
			s.store(0, 0, indexer.Parent{}, sequence(1, n))
			b := s.begin()
			for i := 1; i < n; i += 2 {
				if r := indexer.MakeRange(0, i, 1); kind == indexer.OpDrop {
					b.Drop(indexer.Device, r)
				} else {
					b.Claim(indexer.Host, r)
				}
			}
			return timeOf(func() { l.Apply(s.b.Frame()) })
		}
		took(1000) // warm-up
		small, large := took(4000), took(16000)
		t.Logf("kind %d: %v for 2,000 ranges, %v for 8,000", kind, small, large)
		// The bound allows shifting the list for each range. Rebuilding it each time takes about a second.
		if large > 40*small && large > 300*time.Millisecond {
			t.Errorf("kind %d: %v for 2,000 ranges, %v for 8,000", kind, small, large)
		}
	}
}

// timeOf returns the CPU time of f, which does not depend on the machine's load.
func timeOf(f func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var start, end unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &start) // this clock always exists
	f()
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &end)
	return time.Duration(end.Nano() - start.Nano())
}

// Slightly exceeding the memory limit must not shed most blocks, even if the dropped blocks free no whole pages.
func TestMemoryLimitWithScatteredBlocks(t *testing.T) {
	const chains, blocks = 300_000, 12
	x, err := Open(Config{Lanes: 1, MemoryLimit: 48 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w := x.NewWriter()
	defer w.Close()
	var b indexer.FrameBuilder
	write := func() {
		if err := w.Write(b.Frame()); err != nil {
			t.Fatal(err)
		}
		b.Reset(indexer.Header{})
	}
	b.Reset(indexer.Header{})
	for r := range chains {
		l, e := b.Store(indexer.Device, indexer.Run(r), 0, indexer.Parent{}, blocks)
		copy(l, sequence(uint64(r), blocks))
		copy(e, l)
		if r%100 == 99 {
			write()
		}
	}
	next, before := 0, uint64(0)
	for range 100 {
		if err := w.Flush(context.Background()); err != nil {
			t.Fatal(err)
		}
		s := x.Stats()
		if before == 0 {
			before = s.Held[indexer.Device]
		}
		if s.WantShed == 0 {
			break
		}
		for gone := uint64(0); gone < s.WantShed && next < chains; next++ {
			b.Drop(indexer.Device, indexer.MakeRange(indexer.Run(next*7919%chains), 0, blocks))
			gone += blocks
			if next%100 == 99 {
				write()
			}
		}
		write()
	}
	if held := x.Stats().Held[indexer.Device]; held < before/3 {
		t.Errorf("%d of %d blocks are left", held, before)
	}
}

// A full lane rejects frames that do not fit. It must not panic, and other replicas must stay in sync.
func TestFullLane(t *testing.T) {
	testtier.System.Require(t)
	for _, length := range []int{1, 32, 4096} {
		l := openTest(t, LaneConfig{Reserve: 64 << 20})
		small := make([]sender, 50)
		for i := range small {
			small[i] = sender{l: l, slot: indexer.Slot(10 + i)}
			small[i].store(0, 0, indexer.Parent{}, sequence(uint64(1<<30+i), 2))
		}
		for round := range uint64(4) {
			a, b := sender{l: l, slot: 1}, sender{l: l, slot: 2}
			a.clear()
			b.clear()
			for r := 0; !replicaIsOutOfSync(l, 1) && !replicaIsOutOfSync(l, 2); r++ {
				a.store(indexer.Run(r), 0, indexer.Parent{}, sequence(round<<32+uint64(2*r), length))
				b.store(indexer.Run(r), 0, indexer.Parent{}, sequence(round<<32+uint64(2*r+1), length))
			}
			a.clear() // the free memory is now fragmented by b's chains
			c := sender{l: l, slot: 3}
			c.clear()
			c.store(0, 0, indexer.Parent{}, sequence(uint64(1<<40)+round, 4096))
			c.clear()
		}
		for i := range small {
			small[i].drop(0, 1, 1)
			if replicaIsOutOfSync(l, uint32(small[i].slot)) {
				t.Errorf("chains of %d: slot %d lost its replica", length, small[i].slot)
				break
			}
		}
	}
}

func replicaIsOutOfSync(l *Lane, slot uint32) bool {
	return l.replicaOf(l.treeList[0], slot).outOfSync()
}

// A slot that continuously drops and stores the last block of a popular chain must not cause other slots to be
// missing from results.
func TestBusyEndOfAPopularChain(t *testing.T) {
	l := openTest(t, LaneConfig{})
	path := sequence(7, 100)
	const whole, half = 200, 2000
	for i := range whole + half {
		s := sender{l: l, slot: indexer.Slot(i)}
		if i < whole {
			s.store(0, 0, indexer.Parent{}, path)
		} else {
			s.store(0, 0, indexer.Parent{}, path[:50])
		}
	}
	var stop atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for s := (sender{l: l}); !stop.Load(); {
			b := s.begin()
			for range 1000 {
				b.Drop(indexer.Device, indexer.MakeRange(0, 99, 1))
				lo, en := b.Store(indexer.Device, 0, 99, indexer.Parent{}, 1)
				lo[0], en[0] = path[99], path[99]
			}
			l.Apply(s.b.Frame())
		}
	})
	r := l.NewReader()
	defer r.Close()
	var out reference.Scores
	for end := time.Now().Add(time.Second); time.Now().Before(end); {
		reference.Match(r, indexer.Query{Locals: path}, &out)
		others := 0
		for _, row := range out.Rows {
			if row.Slot != 0 {
				others++
			}
		}
		if others != whole+half-1 {
			t.Errorf("%d workers in a result, want %d and perhaps the busy one", others, whole+half-1)
			break
		}
	}
	stop.Store(true)
	wg.Wait()
}

// Purging the last slot of a group must free its trees.
func TestTreeIsFreedWithItsLastSlot(t *testing.T) {
	l := openTest(t, LaneConfig{})
	var b indexer.FrameBuilder
	round := func(g indexer.GroupID) {
		for p := range indexer.PartitionID(64) {
			b.Reset(indexer.Header{Group: g, Partition: p, Slot: 99})
			lo, en := b.Store(indexer.Device, 0, 0, indexer.Parent{}, 1)
			lo[0], en[0] = 1, 1
			l.Apply(b.Frame())
		}
		l.Purge(g, 99)
	}
	heap := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	round(0)
	before := heap()
	for g := range indexer.GroupID(300) {
		round(g)
	}
	if len(l.trees) != 0 || len(l.treeList) > 64 || heap() > before+1<<20 {
		t.Errorf("%d trees, %d numbers, %d bytes more", len(l.trees), len(l.treeList), heap()-before)
	}
}

// A run number above maxRuns is rejected without allocating a directory for it.
func TestExtremeRunNumber(t *testing.T) {
	var fault error
	l := openTest(t, LaneConfig{OnFault: func(_ indexer.Header, err error) { fault = err }})
	s := sender{l: l}
	s.store(1<<32-1, 0, indexer.Parent{}, sequence(1, 1))
	if fault == nil || l.Stats().Reserved > 1<<20 {
		t.Errorf("fault %v, %d bytes reserved", fault, l.Stats().Reserved)
	}
}

// Looking up an unknown sequence hash must not scan all children of the root.
func TestUnknownSequenceHash(t *testing.T) {
	l := openTest(t, LaneConfig{})
	s := sender{l: l}
	for r := range 50_000 {
		s.store(indexer.Run(r), 0, indexer.Parent{}, sequence(uint64(r), 1))
	}
	r := l.NewReader()
	defer r.Close()
	known := sequence(77, 1)
	if got := r.AppendPath(nil, indexer.SequenceQuery{Sequence: known}); !slices.Equal(got, known) {
		t.Errorf("%x becomes %x", known, got)
	}
	took := timeOf(func() {
		for i := range uint64(2000) {
			if got := r.AppendPath(nil, indexer.SequenceQuery{Sequence: []uint64{^i}}); len(got) > 0 {
				t.Fatalf("%x becomes %x", ^i, got)
			}
		}
	})
	if took > time.Second { // scanning all children takes about 6 s
		t.Errorf("%v for 2,000 unknown hashes", took)
	}
}
