package ingest

import (
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// lagBounds are the upper bounds of the buckets of a LagHistogram.
var lagBounds = [...]time.Duration{
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond,
	25 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond,
	500 * time.Millisecond, time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second, time.Minute,
}

// LagHistogram is the distribution of the time from a batch's engine timestamp until the index has applied
// it, less that time for the stream's fastest batch. Skew between the clocks therefore cancels out.
// A replayed batch that predates the connection is measured from the time of the connection.
type LagHistogram struct {
	indexer.Histogram
	Skewed uint64 // batches with a timestamp ahead of this node's clock
}

// lagMeter samples the lag of one loop's batches. A sample completes when the writer's Applied count reaches
// its mark. The loop writes the atomic fields, and any goroutine may read them.
type lagMeter struct {
	pending []lagSample                       // oldest first; used only by the loop goroutine
	counts  [len(lagBounds) + 1]atomic.Uint64 // samples per bucket
	sum     atomic.Int64                      // nanoseconds
	skewed  atomic.Uint64                     // see LagHistogram.Skewed
}

type lagSample struct {
	mark uint64    // the writer's Written count after the batch's frames
	sent time.Time // see slot.lagFrom
}

const maxLagSamples = 256

// add begins a sample, unless maxLagSamples are pending.
func (m *lagMeter) add(mark uint64, sent time.Time) {
	if len(m.pending) < maxLagSamples {
		m.pending = append(m.pending, lagSample{mark, sent})
	}
}

// settle completes the samples whose frames have been applied.
func (m *lagMeter) settle(applied uint64, now time.Time) {
	n := 0
	for n < len(m.pending) && m.pending[n].mark <= applied {
		m.observe(now.Sub(m.pending[n].sent))
		n++
	}
	m.pending = m.pending[:copy(m.pending, m.pending[n:])]
}

func (m *lagMeter) observe(d time.Duration) {
	d = max(0, d)
	i := 0
	for i < len(lagBounds) && d > lagBounds[i] {
		i++
	}
	m.counts[i].Add(1)
	m.sum.Add(int64(d))
}

func (m *lagMeter) addTo(h *LagHistogram) {
	for i := range m.counts {
		h.Counts[i] += m.counts[i].Load()
	}
	h.Sum += time.Duration(m.sum.Load())
	h.Skewed += m.skewed.Load()
}
