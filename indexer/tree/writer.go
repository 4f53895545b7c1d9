package tree

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// writer implements indexer.Writer with one ring to each lane. One goroutine at a time may write, flush or
// close it.
type writer struct {
	index   *Index        // immutable
	rings   []*ring       // by lane; the slice is immutable
	written atomic.Uint64 // frames written to all rings; any goroutine may load it

	coalescing  bool // see Coalesce
	unannounced int  // words since the lanes were last woken
}

var (
	_ indexer.Index  = (*Index)(nil)
	_ indexer.Writer = (*writer)(nil)
)

// coalesceWords is about 60 frames of one block, or one prompt. Applying them takes longer than a wake-up.
const coalesceWords = 1024

// Coalesce lets small frames wait for flush, which the caller must call soon after every Write. A lane applies a
// frame faster than its writer makes the next, and would otherwise park and wake for each.
func (w *writer) Coalesce() (flush func()) {
	w.coalescing = true
	return w.wakeLanes
}

func (w *writer) wakeLanes() {
	w.unannounced = 0
	for i, r := range w.rings {
		if !r.empty() {
			w.index.threads[i].wakeIfParked()
		}
	}
}

// NewWriter implements indexer.Index.
func (x *Index) NewWriter() indexer.Writer {
	w := &writer{index: x, rings: make([]*ring, len(x.lanes))}
	x.budget.rings.Add(int64(len(w.rings)))
	for i, t := range x.threads {
		w.rings[i] = newRing(0)
		t.addRing(w.rings[i])
	}
	return w
}

// Write implements indexer.Writer.
func (w *writer) Write(f indexer.Frame) error {
	if err := f.Validate(); err != nil {
		w.countInvalid(f)
		return fmt.Errorf("write frame: %w", err)
	}
	h := f.Header()
	i := laneOf(h.Group, h.Partition, h.Slot, len(w.rings))
	r, t := w.rings[i], w.index.threads[i]
	w.index.budget.fit(r)
	// Count the frame before the lane can apply it. Otherwise Applied could reach Written while a counted
	// frame in another ring is still unapplied.
	w.written.Add(1)
	if !r.offer(f) {
		t.stalled.Add(1)
		for spins := 0; !r.offer(f); spins++ {
			if t.stop.Load() {
				w.written.Add(^uint64(0))
				return fmt.Errorf("write frame: %w", indexer.ErrClosed)
			}
			t.wakeIfParked()
			if spins < 64 {
				runtime.Gosched()
			} else {
				time.Sleep(20 * time.Microsecond)
			}
		}
	}
	if !w.coalescing {
		t.wakeIfParked()
	} else if w.unannounced += len(f); w.unannounced >= coalesceWords {
		w.wakeLanes()
	}
	return nil
}

// countInvalid counts a malformed frame as a fault of lane 0.
func (w *writer) countInvalid(indexer.Frame) {
	w.index.threads[0].request(func(l *Lane) { l.faults++ })
}

// Written implements indexer.Writer.
func (w *writer) Written() uint64 { return w.written.Load() }

// Applied implements indexer.Writer.
func (w *writer) Applied() uint64 {
	n := uint64(0)
	for _, r := range w.rings {
		n += r.applied.Load()
	}
	return n
}

// Flush implements indexer.Writer.
func (w *writer) Flush(ctx context.Context) error {
	w.wakeLanes()
	for i, r := range w.rings {
		if err := r.await(ctx, w.index.threads[i].done); err != nil {
			return fmt.Errorf("flush: %w", err)
		}
	}
	return nil
}

// Close implements indexer.Writer.
func (w *writer) Close() {
	_ = w.Flush(context.Background())
	for i, r := range w.rings {
		if !r.closed.Swap(true) {
			w.index.budget.release(r)
		}
		w.index.threads[i].removeRings()
	}
}

// AppendMark appends a mark for Passed: the number of frames written to each lane so far. Comparing Written with
// Applied is not enough, because Applied sums over lanes and one lane may be ahead. Any goroutine may call it.
func (w *writer) AppendMark(dst []uint64) []uint64 {
	for _, r := range w.rings {
		dst = append(dst, r.written.Load())
	}
	return dst
}

// Passed reports whether all frames written before the mark are visible to readers. Any goroutine may call it.
func (w *writer) Passed(mark []uint64) bool {
	for i, r := range w.rings {
		if r.applied.Load() < mark[i] {
			w.index.threads[i].wakeIfParked() // the caller may hold a lock that keeps the writer from its flush
			return false
		}
	}
	return true
}
