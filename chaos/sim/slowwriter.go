package sim

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

var (
	_ indexer.Writer = (*slowWriter)(nil)
	_ indexer.Writer = (*lateWaker)(nil)
)

// slowWriter gives the reference index lanes. Each applies its frames in order, after a delay of its own.
// Gathered frames wait until their lane is woken, which exposes a missing flush.
type slowWriter struct {
	x     *slow
	inner indexer.Writer
	mu    struct {
		sync.Mutex
		lanes   []slowLane
		gathers bool
	}
}

type slowLane struct {
	queue   []indexer.Frame // frames that are written but not applied
	written uint64
	applied uint64
	empty   chan struct{} // closed when the queue has been applied; nil while the lane sleeps
}

func newSlowWriter(x *slow, inner indexer.Writer) *slowWriter {
	w := &slowWriter{x: x, inner: inner}
	w.mu.lanes = make([]slowLane, x.lanes)
	return w
}

// Write implements indexer.Writer.
func (w *slowWriter) Write(f indexer.Frame) error {
	if err := f.Validate(); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	h := f.Header()
	i := (int(h.Slot) + int(h.Partition)) % len(w.mu.lanes)
	l := &w.mu.lanes[i]
	l.queue = append(l.queue, slices.Clone(f))
	l.written++
	if !w.mu.gathers {
		w.wakeLocked(i)
	}
	return nil
}

func (w *slowWriter) wakeLocked(lane int) {
	l := &w.mu.lanes[lane]
	if l.empty != nil || len(l.queue) == 0 {
		return
	}
	l.empty = make(chan struct{})
	w.x.note(lane, 1, 0)
	delay := w.x.latency()
	if lane == len(w.mu.lanes)-1 { // the other lanes overtake a stalled one
		delay = max(delay, w.x.stall())
	}
	time.AfterFunc(delay, func() { w.apply(lane) })
}

// wakeAll returns a channel for each lane with frames, which is closed when they are applied.
func (w *slowWriter) wakeAll() (busy []chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range w.mu.lanes {
		w.wakeLocked(i)
		if empty := w.mu.lanes[i].empty; empty != nil {
			busy = append(busy, empty)
		}
	}
	return busy
}

// apply applies what has been written to a lane until now.
func (w *slowWriter) apply(lane int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := &w.mu.lanes[lane]
	for _, f := range l.queue {
		_ = w.inner.Write(f) // the index reports errors to its fault handler
	}
	l.applied = l.written
	l.queue = nil
	w.x.note(lane, -1, 1)
	close(l.empty)
	l.empty = nil
}

// Coalesce implements indexer.Writer.
func (w *slowWriter) Coalesce() (flush func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.gathers = true
	return func() { w.wakeAll() }
}

// AppendMark implements indexer.Writer.
func (w *slowWriter) AppendMark(dst []uint64) []uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.mu.lanes {
		dst = append(dst, l.written)
	}
	return dst
}

// Passed implements indexer.Writer. As in the tree, it wakes the lane that is awaited.
func (w *slowWriter) Passed(mark []uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, l := range w.mu.lanes {
		if l.applied < mark[i] {
			w.wakeLocked(i)
			return false
		}
	}
	return true
}

// Written implements indexer.Writer.
func (w *slowWriter) Written() (sum uint64) {
	for _, n := range w.AppendMark(nil) {
		sum += n
	}
	return sum
}

// Applied implements indexer.Writer.
func (w *slowWriter) Applied() (sum uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.mu.lanes {
		sum += l.applied
	}
	return sum
}

// Flush implements indexer.Writer.
func (w *slowWriter) Flush(ctx context.Context) error {
	for _, empty := range w.wakeAll() {
		select {
		case <-empty:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Close implements indexer.Writer.
func (w *slowWriter) Close() {
	_ = w.Flush(context.Background())
	w.inner.Close()
}

// lateWaker delays the wake-up that follows gathered frames. The tree's lanes take no virtual time, so they would
// otherwise never be behind their writer.
type lateWaker struct {
	indexer.Writer
	x *slow
	// turn holds a token while a goroutine uses the writer. Waiting for a mutex would stop the virtual clock.
	turn chan struct{}
}

func (w *lateWaker) lock()   { w.turn <- struct{}{} }
func (w *lateWaker) unlock() { <-w.turn }

// Coalesce implements indexer.Writer.
func (w *lateWaker) Coalesce() (flush func()) {
	wake := w.Writer.Coalesce()
	return func() {
		if w.Applied() == w.Written() {
			return
		}
		time.AfterFunc(max(w.x.latency(), w.x.stall()), func() {
			w.lock()
			defer w.unlock()
			wake()
		})
	}
}

// Write implements indexer.Writer.
func (w *lateWaker) Write(f indexer.Frame) error {
	w.lock()
	defer w.unlock()
	return w.Writer.Write(f)
}

// Flush implements indexer.Writer.
func (w *lateWaker) Flush(ctx context.Context) error {
	w.lock()
	defer w.unlock()
	return w.Writer.Flush(ctx)
}

// Close implements indexer.Writer.
func (w *lateWaker) Close() {
	w.lock()
	defer w.unlock()
	w.Writer.Close()
}
