package tree

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// sampleFrames is the sampling interval of the apply latency, in frames per ring. Reading the clock costs as
// much as applying a small frame.
const sampleFrames = 64

// applyBounds are the upper bounds of the buckets of applyTimes. They range from the latency of an idle lane
// that is awake to that of a lane with a full ring.
var applyBounds = [...]time.Duration{
	10 * time.Microsecond, 25 * time.Microsecond, 50 * time.Microsecond, 100 * time.Microsecond,
	250 * time.Microsecond, 500 * time.Microsecond, time.Millisecond, 2500 * time.Microsecond,
	5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, time.Second,
}

// applyTimes is a histogram of the time from writing a frame to a ring until it is applied. It belongs to the
// lane's goroutine.
type applyTimes struct {
	counts [len(applyBounds) + 1]uint64 // per bucket; the last has no upper bound
	sum    time.Duration                // of all samples
}

func (a *applyTimes) add(d time.Duration) {
	i := 0
	for i < len(applyBounds) && d > applyBounds[i] {
		i++
	}
	a.counts[i]++
	a.sum += d
}

func (a *applyTimes) histogram() indexer.Histogram {
	return indexer.Histogram{Bounds: applyBounds[:], Counts: append([]uint64(nil), a.counts[:]...), Sum: a.sum}
}
