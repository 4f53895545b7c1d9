package bounded

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxQueued bounds the bytes that wait in a Queue, which are about 7,000 lines of an access log.
	MaxQueued = 2 << 20
	// FlushTimeout bounds the wait of Queue.Flush.
	FlushTimeout = 2 * time.Second
)

// Queue writes a log in the background, so that a stalled disk or pipe delays no caller. It is safe for concurrent use.
type Queue struct {
	write   func(lines []byte)
	dropped atomic.Uint64

	mu      sync.Mutex
	lines   []byte
	spare   []byte        // the buffer of the previous batch
	flushed chan struct{} // closed once lines are written; nil unless Flush waits
	writing bool          // a goroutine runs writeAll
}

// NewQueue returns a queue that passes batches of whole lines to write, one at a time. A batch of Flush may be empty.
func NewQueue(write func(lines []byte)) *Queue { return &Queue{write: write} }

// Write copies a line, or drops it if too many wait. It never fails.
func (q *Queue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines)+len(line) > MaxQueued {
		q.dropped.Add(1)
		return len(line), nil
	}
	q.lines = append(q.lines, line...)
	q.startWriter()
	return len(line), nil
}

// Dropped returns the number of lines that did not fit.
func (q *Queue) Dropped() uint64 { return q.dropped.Load() }

// Flush waits for a batch that ends with the lines so far. It reports false after FlushTimeout.
func (q *Queue) Flush() bool {
	q.mu.Lock()
	if q.flushed == nil {
		q.flushed = make(chan struct{})
	}
	flushed := q.flushed
	q.startWriter()
	q.mu.Unlock()
	select {
	case <-flushed:
		return true
	case <-time.After(FlushTimeout):
		return false
	}
}

func (q *Queue) startWriter() {
	if !q.writing {
		q.writing = true
		go q.writeAll()
	}
}

func (q *Queue) writeAll() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.lines) > 0 || q.flushed != nil {
		batch, flushed := q.lines, q.flushed
		q.lines = q.spare[:0]
		q.flushed = nil
		q.mu.Unlock()
		q.write(batch)
		if flushed != nil {
			close(flushed)
		}
		q.mu.Lock()
		q.spare = batch
	}
	q.writing = false
}
