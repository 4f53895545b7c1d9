package resources

import (
	"context"
	"runtime"
	"runtime/debug"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/quota"
)

// While the nodes stall, queries pile up in a query server. A collection then finds their buffers live, and sets the
// next one at five times their size.
func TestMemoryOfABurstReturns(t *testing.T) {
	const queries, queryBytes = 64, 256 << 10
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	defer func(old *quota.TemporaryMemory) { quota.Temporary = old }(quota.Temporary)
	quota.Temporary = new(quota.TemporaryMemory)
	SetBudget(0)
	defer SetBudget(0)
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		debug.FreeOSMemory()
		go LimitHeap(ctx)
		time.Sleep(3 * time.Second)
		var before, after, later runtime.MemStats
		runtime.ReadMemStats(&before)

		// Admission precedes the allocation, as for a request: a round in between would count the buffers as lasting.
		quota.Temporary.Add(queries * queryBytes / 4) // it sees only a part of a query's memory
		var pool sync.Pool
		buffers := make([]*[queryBytes]byte, queries)
		for i := range buffers {
			buffers[i] = new([queryBytes]byte)
		}
		runtime.GC()
		time.Sleep(3 * time.Second)
		for _, b := range buffers[queries/3:] { // the others are plain garbage
			pool.Put(b)
		}
		clear(buffers)
		quota.Temporary.Add(-queries * queryBytes / 4)

		time.Sleep(30 * time.Second)
		runtime.ReadMemStats(&after)
		if after.NextGC > before.NextGC+queries*queryBytes {
			t.Errorf("the heap may grow to %d MiB, and to %d MiB before the burst", after.NextGC>>20, before.NextGC>>20)
		}
		time.Sleep(time.Minute)
		runtime.ReadMemStats(&later)
		if forced := later.NumForcedGC - after.NumForcedGC; forced > 0 {
			t.Errorf("%d further collections", forced)
		}
	})
}

func TestGarbageFollowsTheRateOfAllocation(t *testing.T) {
	const live = 30 << 20
	var g garbageLimit
	for _, phase := range []struct {
		rounds       int
		mibEachRound uint64
		want         int
	}{{1, 100, 400}, {1, 0, 300}, {10, 3, 100}, {10, 0, 50}, {1, 7, 200}, {1, 13, 400}} {
		for range phase.rounds {
			g.note(g.allocated+phase.mibEachRound<<20, live)
		}
		if got := gcPercentFor(400, live, g.wanted); got != phase.want {
			t.Errorf("after %+v: %d %%", phase, got)
		}
	}
}

func TestLargeHeapGetsLessGarbage(t *testing.T) {
	for _, c := range []struct {
		configured int
		liveMiB    uint64
		want       int
	}{{400, 0, 400}, {400, 32, 400}, {400, 50, 200}, {400, 1000, 100}, {100, 1, 100}, {-1, 1000, -1}} {
		var g garbageLimit
		g.note(1<<40, c.liveMiB<<20)
		if got := gcPercentFor(c.configured, c.liveMiB<<20, g.wanted); got != c.want {
			t.Errorf("%d %% with %d MiB: %d %%, want %d", c.configured, c.liveMiB, got, c.want)
		}
	}
}
