package diagnose

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// lagBounds are the upper bounds of the buckets of a LagMeter.
var lagBounds = [...]time.Duration{
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond,
	25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond,
	500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, time.Minute,
}

// LagMeter samples the lag of one loop's batches. A sample begins when a batch's frames are written, and completes when
// the writer has applied them. The loop writes the atomic fields, and any goroutine may read them.
type LagMeter struct {
	pending []lagSample                       // oldest first; used only by the loop goroutine
	counts  [len(lagBounds) + 1]atomic.Uint64 // samples per bucket
	sum     atomic.Int64                      // nanoseconds
	Skewed  atomic.Uint64                     // see stream.LagHistogram
}

type lagSample struct {
	mark uint64    // the writer's Written count after the batch's frames
	sent time.Time // start of the lag
}

const maxLagSamples = 256

// Add begins a sample, unless maxLagSamples are pending.
func (m *LagMeter) Add(mark uint64, sent time.Time) {
	if len(m.pending) < maxLagSamples {
		m.pending = append(m.pending, lagSample{mark, sent})
	}
}

// Settle completes the samples whose frames have been applied, and reports whether others are pending.
func (m *LagMeter) Settle(applied uint64, now time.Time) bool {
	n := 0
	for ; n < len(m.pending) && m.pending[n].mark <= applied; n++ {
		lag := max(0, now.Sub(m.pending[n].sent))
		bucket, _ := slices.BinarySearch(lagBounds[:], lag)
		m.counts[bucket].Add(1)
		m.sum.Add(int64(lag))
	}
	m.pending = m.pending[:copy(m.pending, m.pending[n:])]
	return len(m.pending) > 0
}

// AddTo adds the completed samples to h, which may be the zero value.
func (m *LagMeter) AddTo(h *indexer.Histogram) {
	if h.Counts == nil {
		h.Bounds = lagBounds[:]
		h.Counts = make([]uint64, len(m.counts))
	}
	for i := range m.counts {
		h.Counts[i] += m.counts[i].Load()
	}
	h.Sum += time.Duration(m.sum.Load())
}
