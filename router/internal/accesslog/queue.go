package accesslog

import (
	"sync"
	"time"
)

const (
	// maxQueued bounds the bytes that wait for a slow disk, which are about 7,000 lines.
	maxQueued = 2 << 20
	// closeTimeout bounds the wait for that disk at a shutdown.
	closeTimeout = 2 * time.Second
)

// Queue writes to a file in the background, and follows its rotation. It is safe for concurrent use.
type Queue struct {
	file *File
	wake chan struct{} // closed by Close
	done chan struct{}

	mu     sync.Mutex
	lines  []byte
	closed bool
}

// Open opens a file, whose path must not be empty. Call Close once.
func Open(path string) (*Queue, error) {
	q := &Queue{file: New(path), wake: make(chan struct{}, 1), done: make(chan struct{})}
	if err := q.file.Reopen(); err != nil {
		return nil, err
	}
	go q.run()
	return q, nil
}

// Add copies a line, or loses it if too many wait.
func (q *Queue) Add(line []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || len(q.lines)+len(line) > maxQueued {
		q.file.lost.Add(1)
		return
	}
	q.lines = append(q.lines, line...)
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

func (q *Queue) run() {
	defer close(q.done)
	defer q.file.Close()
	var batch []byte
	for range q.wake {
		q.mu.Lock()
		batch, q.lines = q.lines, batch[:0]
		q.mu.Unlock()
		if q.file.moved() {
			_ = q.file.Reopen() // the old file serves until the path can be opened
		}
		q.file.Write(batch)
	}
}

// Lost returns the number of lines that were dropped or could not be written.
func (q *Queue) Lost() uint64 { return q.file.Lost() }

// Close writes the waiting lines, unless the disk stalls.
func (q *Queue) Close() {
	q.mu.Lock()
	q.closed = true
	close(q.wake)
	q.mu.Unlock()
	select {
	case <-q.done:
	case <-time.After(closeTimeout):
	}
}
