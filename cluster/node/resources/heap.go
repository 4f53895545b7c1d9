package resources

import (
	"context"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/transport"
)

// minHeadroom is the least garbage that the heap may collect between two cycles.
const minHeadroom = 16 << 20

// usage is the memory of the process in bytes.
type usage struct {
	resident  uint64
	runtime   uint64 // held by the Go runtime; its soft limit applies to this
	needed    uint64 // the part of runtime that a collection cannot free, without temporary
	temporary uint64 // see Temporary
}

// outside returns the resident memory that the Go runtime does not manage.
func (u usage) outside() uint64 { return u.resident - min(u.resident, u.runtime) }

// heap returns the least memory for the runtime, without requests. It includes headroom for some garbage: without that, the garbage
// collector would run continuously and free nothing.
func (u usage) heap() uint64 { return u.needed + max(u.needed/2, minHeadroom) }

// LimitHeap updates the Go runtime's soft memory limit every second until ctx ends, so that
// garbage does not take the process past its budget. A fixed limit would not do, because
// the index grows outside the heap and a pod can be resized. GOMEMLIMIT takes precedence.
func LimitHeap(ctx context.Context) {
	var past pastBurst
	var garbage garbageLimit
	for {
		garbage.adjust()
		budget, u := measure()
		if past.shouldCollect(budget, u, quota.Temporary.TakeRecentPeak()) {
			// A sync.Pool keeps its buffers through one collection, after which the estimate may be too low for a second.
			runtime.GC()
			debug.FreeOSMemory()
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(transport.UntilNextRound(time.Now(), time.Second)):
		}
	}
}

const (
	// ampleGarbage makes collections rare at any rate of allocation. A larger heap may double.
	ampleGarbage = 128 << 20
	// roundsPerCollection is rare enough. Marking the heap of 1,000 workers then takes half a percent of a core.
	roundsPerCollection = 10
)

// garbageLimit lowers the process's GC percentage while the live heap is large, or the process allocates little. That
// percentage suits a small, busy heap, but thousands of workers would take five times their memory. GOGC takes precedence.
type garbageLimit struct {
	configured, current int
	allocated           uint64 // bytes since the process started
	wanted              uint64 // see note
}

func (g *garbageLimit) adjust() {
	samples := []metrics.Sample{{Name: "/gc/gogc:percent"}, {Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(samples)
	if percent := int(samples[0].Value.Uint64()); percent != g.current {
		g.configured = percent
		g.current = percent
	}
	g.note(samples[2].Value.Uint64(), samples[1].Value.Uint64())
	if want := gcPercentFor(g.configured, samples[1].Value.Uint64(), g.wanted); want != g.current && os.Getenv("GOGC") == "" {
		g.current = want
		debug.SetGCPercent(want)
	}
}

// note sets the garbage that the heap may collect, from the bytes allocated so far. It rises at once and falls by a
// quarter each round, so that a short pause changes nothing.
func (g *garbageLimit) note(allocated, live uint64) {
	g.wanted = max(minHeadroom, g.wanted-g.wanted/4, roundsPerCollection*(allocated-g.allocated))
	g.wanted = min(g.wanted, max(ampleGarbage, live))
	g.allocated = allocated
}

// gcPercentFor changes in large steps, because each change stops the world.
func gcPercentFor(configured int, live, garbage uint64) int {
	percent := int(100 * garbage / max(1, live))
	step := 100
	if percent < step {
		step = 25
	}
	return min(configured, max(step, percent-percent%step))
}

// pastBurst notices the pooled buffers of requests that have ended. Only collections free those, but they count as
// live, and so postpone the next collection while the heap grows to five times their size.
type pastBurst struct {
	rounds int // consecutive rounds with such buffers
}

// burstRounds is how long the buffers are kept for another burst, unless they matter to the budget.
const burstRounds = 10

// shouldCollect is called once a round, with the most that requests have held in it.
func (b *pastBurst) shouldCollect(budget uint64, u usage, recentPeak uint64) bool {
	idle := u.temporary - min(u.temporary, 2*recentPeak)
	if idle > max(u.needed, minHeadroom)/4 {
		b.rounds++
	} else {
		b.rounds = 0
	}
	return idle > budget/64 || b.rounds > burstRounds
}

// limitHeap skips small changes, because each one stops the world.
func limitHeap(budget uint64, u usage) {
	limit, old := softLimit(budget, u), heapLimit.Load()
	if os.Getenv("GOMEMLIMIT") == "" && max(limit-old, old-limit) > limit/32 {
		heapLimit.Store(limit)
		debug.SetMemoryLimit(limit)
	}
}

var heapLimit atomic.Int64

// softLimit gives the runtime what other memory leaves of 90 % of limit.
func softLimit(limit uint64, u usage) int64 {
	if limit == 0 {
		return math.MaxInt64
	}
	budget := limit - limit/10
	return int64(max(budget-min(budget, u.outside()), u.heap()+u.temporary))
}

func readUsage() usage {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/cycles/total:gc-cycles"},
	}
	metrics.Read(samples)
	value := func(i int) uint64 { return samples[i].Value.Uint64() }
	held, free, objects, live := value(0)-value(1), value(2), value(3), value(4)
	needed := held - free - objects + live
	temporary := quota.Temporary.InHeap(needed, value(5))
	return usage{resident: Resident(), runtime: held, needed: needed - temporary, temporary: temporary}
}
