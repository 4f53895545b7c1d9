package resources

import (
	"context"
	"math"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// minHeadroom is the least garbage that the heap may collect between two cycles.
const minHeadroom = 16 << 20

// usage is the memory of the process in bytes.
type usage struct {
	resident uint64
	runtime  uint64 // held by the Go runtime; its soft limit applies to this
	needed   uint64 // the part of runtime that a collection cannot free
}

// LimitHeap updates the Go runtime's soft memory limit every second until ctx ends, so that
// garbage does not take the process past its cgroup's limit. A fixed limit would not do, because
// the index grows outside the heap and a pod can be resized. GOMEMLIMIT takes precedence.
func LimitHeap(ctx context.Context) {
	if os.Getenv("GOMEMLIMIT") != "" {
		return
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		debug.SetMemoryLimit(softLimit(MemoryLimit(), readUsage()))
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// softLimit gives the runtime what other memory leaves of 90 % of limit. It always leaves room
// for some garbage: below that, the collector would run continuously and free nothing.
func softLimit(limit uint64, u usage) int64 {
	if limit == 0 {
		return math.MaxInt64
	}
	budget, outside := limit-limit/10, u.resident-min(u.resident, u.runtime)
	return int64(max(budget-min(budget, outside), u.needed+max(u.needed/2, minHeadroom)))
}

func readUsage() usage {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/gc/heap/live:bytes"},
	}
	metrics.Read(samples)
	value := func(i int) uint64 { return samples[i].Value.Uint64() }
	held, free, objects, live := value(0)-value(1), value(2), value(3), value(4)
	return usage{resident: Resident(), runtime: held, needed: held - free - objects + live}
}
