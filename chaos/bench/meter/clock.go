package meter

import (
	"cmp"
	"fmt"
	"math"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// ProcessCPU returns the CPU time of the whole process, garbage collector included.
func ProcessCPU() time.Duration {
	// During a profile, Linux advances the process's clock only at ticks, so a short measurement would be zero.
	// Reading the thread's clock adds that thread's time so far.
	ThreadCPU()
	return cpuClock(unix.CLOCK_PROCESS_CPUTIME_ID)
}

// ThreadCPU returns the CPU time of the calling thread; the goroutine must be locked
// to it.
func ThreadCPU() time.Duration { return cpuClock(unix.CLOCK_THREAD_CPUTIME_ID) }

func cpuClock(id int32) time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(id, &ts); err != nil {
		panic(fmt.Sprintf("clock %d: %v", id, err)) // cannot fail on Linux for these clocks
	}
	return time.Duration(ts.Nano())
}

// TickClock converts ticks of the time stamp counter to nanoseconds. Reading the counter costs a tenth
// of time.Now, so it can time a query of 400 ns.
type TickClock struct{ NsPerTick float64 }

// NewTickClock calibrates for 20 ms.
func NewTickClock() TickClock {
	t0, c0 := time.Now(), Ticks()
	for time.Since(t0) < 20*time.Millisecond {
	}
	return TickClock{float64(time.Since(t0)) / float64(Ticks()-c0)}
}

// Percentiles returns the given percentiles of tick counts, in nanoseconds. It sorts
// samples.
func (c TickClock) Percentiles(samples []uint32, ps ...float64) []float64 {
	slices.Sort(samples)
	out := make([]float64, len(ps))
	for i, p := range ps {
		out[i] = float64(Percentile(samples, p)) * c.NsPerTick
	}
	return out
}

// Percentile returns the smallest value that p percent of the sorted values do not
// exceed (nearest rank); 0 when there are none.
func Percentile[T cmp.Ordered](sorted []T, p float64) T {
	var zero T
	if len(sorted) == 0 {
		return zero
	}
	rank := int(math.Ceil(p / 100 * float64(len(sorted))))
	return sorted[min(max(rank, 1), len(sorted))-1]
}

// ThreadCPUOf returns the CPU time of f on this thread.
func ThreadCPUOf(f func()) time.Duration {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	from := ThreadCPU()
	f()
	return ThreadCPU() - from
}

// Since returns the ticks elapsed since t, saturated to 32 bits.
func Since(t uint64) uint32 { return uint32(min(Ticks()-t, 1<<32-1)) }

// PercentileMs returns a percentile of durations in milliseconds. It sorts them.
func PercentileMs(samples []time.Duration, p float64) float64 {
	slices.Sort(samples)
	return Percentile(samples, p).Seconds() * 1e3
}
