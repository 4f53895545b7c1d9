package receive

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// lagIndex wraps the reference index with a queue per writer, to imitate lanes. Writes are applied
// asynchronously, and not at all between shut and open.
type lagIndex struct {
	*reference.Index
	slowEpoch atomic.Uint64 // each frame of this epoch is delayed by 10 ms
	mu        struct {
		sync.Mutex
		shut    bool          // the gate is shut: no frame is applied
		opened  chan struct{} // closed when the gate opens
		writers int           // number of writers that are not closed
	}
}

func newLagIndex(onFault indexer.FaultHandler) *lagIndex {
	return &lagIndex{Index: reference.New(reference.Config{OnFault: onFault})}
}

func (x *lagIndex) shut() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.mu.shut {
		x.mu.shut, x.mu.opened = true, make(chan struct{})
	}
}

func (x *lagIndex) open() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.shut {
		x.mu.shut = false
		close(x.mu.opened)
	}
}

// pass blocks while the gate is shut.
func (x *lagIndex) pass() {
	for {
		x.mu.Lock()
		shut, opened := x.mu.shut, x.mu.opened
		x.mu.Unlock()
		if !shut {
			return
		}
		<-opened
	}
}

type lagWriter struct {
	x       *lagIndex
	inner   indexer.Writer
	frames  chan indexer.Frame
	done    chan struct{}
	written atomic.Uint64
	applied atomic.Uint64
}

func (x *lagIndex) NewWriter() indexer.Writer {
	w := &lagWriter{x: x, inner: x.Index.NewWriter(), frames: make(chan indexer.Frame, 100_000), done: make(chan struct{})}
	x.mu.Lock()
	x.mu.writers++
	x.mu.Unlock()
	go func() {
		defer close(w.done)
		for f := range w.frames {
			x.pass()
			if f.Header().AssignmentEpoch == x.slowEpoch.Load() {
				time.Sleep(10 * time.Millisecond)
			}
			if err := w.inner.Write(f); err != nil {
				panic(err)
			}
			w.applied.Add(1)
		}
	}()
	return w
}

func (w *lagWriter) Write(f indexer.Frame) error {
	if err := f.Validate(); err != nil {
		return err
	}
	w.written.Add(1)
	w.frames <- append(indexer.Frame{}, f...)
	return nil
}

func (w *lagWriter) Written() uint64 { return w.written.Load() }
func (w *lagWriter) Applied() uint64 { return w.applied.Load() }

func (*lagWriter) Coalesce() func()                   { return func() {} }
func (w *lagWriter) AppendMark(dst []uint64) []uint64 { return append(dst, w.Written()) }
func (w *lagWriter) Passed(mark []uint64) bool        { return w.Applied() >= mark[0] }

func (w *lagWriter) Flush(ctx context.Context) error {
	for w.Applied() < w.Written() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Millisecond):
		}
	}
	return nil
}

func (w *lagWriter) Close() {
	close(w.frames)
	<-w.done
	w.x.mu.Lock()
	defer w.x.mu.Unlock()
	w.x.mu.writers--
}
