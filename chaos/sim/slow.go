package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// slow adds latency to an index, to imitate one with lanes. Writes are applied after a delay, and a query
// can be in progress when a fault occurs. Dumps are immediate and contain the frames applied so far.
//
// While its node is paused, the index applies nothing and queries block.
type slow struct {
	indexer.Index
	indexer.ReplicaCounter
	pauseLeft func() time.Duration // the rest of the node's pause
	stall     func() time.Duration // the rest of a stall, which delays only writes
	mu        struct {
		sync.Mutex
		rng     *rand.Rand
		steps   uint64 // how often a writer has applied its queue
		waiting int    // writers with frames that are not applied
	}
}

func newSlow(x indexer.Index, seed uint64, pauseLeft, stall func() time.Duration) *slow {
	s := &slow{Index: x, ReplicaCounter: x.(indexer.ReplicaCounter), pauseLeft: pauseLeft, stall: stall}
	s.mu.rng = rand.New(rand.NewPCG(seed, 6))
	return s
}

// latency returns the delay of one operation: usually zero, but sometimes long enough for a message round
// trip. It lasts at least until the node's pause ends.
func (x *slow) latency() time.Duration {
	x.mu.Lock()
	defer x.mu.Unlock()
	d := time.Duration(0)
	switch n := x.mu.rng.IntN(20); {
	case n == 0:
		d = time.Duration(x.mu.rng.Int64N(int64(30 * time.Millisecond)))
	case n < 8:
		d = time.Duration(x.mu.rng.Int64N(int64(2 * time.Millisecond)))
	}
	return max(d, x.pauseLeft())
}

// AppendProgress implements indexer.ProgressReporter: the index is one lane.
func (x *slow) AppendProgress(dst []indexer.Progress) []indexer.Progress {
	x.mu.Lock()
	defer x.mu.Unlock()
	return append(dst, indexer.Progress{Steps: x.mu.steps, Idle: x.mu.waiting == 0})
}

// note adds to the number of waiting writers and to the step count.
func (x *slow) note(waiting int, steps uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.waiting += waiting
	x.mu.steps += steps
}

// NewWriter implements indexer.Index.
func (x *slow) NewWriter() indexer.Writer { return &slowWriter{x: x, inner: x.Index.NewWriter()} }

// slowWriter applies its frames in order.
type slowWriter struct {
	x     *slow
	inner indexer.Writer
	mu    struct {
		sync.Mutex
		queue   []indexer.Frame // frames that are written but not applied
		written uint64
		applied uint64
		empty   chan struct{} // closed when the queue has been applied; nil while the queue is empty
	}
}

// Write implements indexer.Writer.
func (w *slowWriter) Write(f indexer.Frame) error {
	if err := f.Validate(); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.queue = append(w.mu.queue, append(indexer.Frame{}, f...))
	w.mu.written++
	if w.mu.empty == nil {
		w.mu.empty = make(chan struct{})
		w.x.note(1, 0)
		time.AfterFunc(max(w.x.latency(), w.x.stall()), w.apply)
	}
	return nil
}

// apply applies what has been written until now.
func (w *slowWriter) apply() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.mu.queue {
		_ = w.inner.Write(f) // the index reports errors to its fault handler
	}
	w.mu.applied += uint64(len(w.mu.queue))
	w.mu.queue = nil
	w.x.note(-1, 1)
	close(w.mu.empty)
	w.mu.empty = nil
}

// Written implements indexer.Writer.
func (w *slowWriter) Written() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.written
}

// Applied implements indexer.Writer.
func (w *slowWriter) Applied() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.applied
}

// Flush implements indexer.Writer.
func (w *slowWriter) Flush(ctx context.Context) error {
	w.mu.Lock()
	empty := w.mu.empty
	w.mu.Unlock()
	if empty == nil {
		return nil
	}
	select {
	case <-empty:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Close implements indexer.Writer.
func (w *slowWriter) Close() {
	_ = w.Flush(context.Background())
	w.inner.Close()
}

// NewReader implements indexer.Index.
func (x *slow) NewReader() indexer.Reader { return slowReader{x.Index.NewReader(), x} }

type slowReader struct {
	indexer.Reader
	x *slow
}

// Match implements indexer.Reader.
func (r slowReader) Match(q indexer.Query, out *indexer.Scores) {
	time.Sleep(r.x.latency())
	r.Reader.Match(q, out)
	time.Sleep(r.x.latency())
}
