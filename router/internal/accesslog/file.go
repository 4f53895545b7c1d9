package accesslog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/indexer/bounded"
)

// rotationPoll is the time within which an idle log follows a rotation. A busy one does so before its next line.
const rotationPoll = 500 * time.Millisecond

// File is a log file that follows its rotation. It is safe for concurrent use. A nil *File is disabled.
type File struct {
	path    string
	queue   *bounded.Queue
	lost    atomic.Uint64 // lines that the queue has passed on in vain
	closed  atomic.Bool
	openErr atomic.Pointer[error] // of the last batch

	mu   sync.Mutex // is held during I/O, so only the queue's writer and Open take it
	file *os.File   // nil before Open and after Close
	torn bool       // a failed write has left a part of a line
}

// New returns a file that is not open yet, or nil without a path.
func New(path string) *File {
	if path == "" {
		return nil
	}
	f := &File{path: path}
	f.queue = bounded.NewQueue(f.writeBatch)
	return f
}

// Open opens the file. Call it at most once, and Close afterwards.
func (f *File) Open() error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.followPath(); err != nil {
		return err
	}
	time.AfterFunc(rotationPoll, f.poll)
	return nil
}

func (f *File) poll() {
	if !f.closed.Load() {
		f.queue.Flush()
		time.AfterFunc(rotationPoll, f.poll)
	}
}

// Reopen returns once the waiting lines are written, and the path leads to the open file.
func (f *File) Reopen() error {
	if f == nil {
		return nil
	}
	if !f.queue.Flush() {
		return fmt.Errorf("access log: %s has accepted no write for %v; check its disk or its reader", f.path, bounded.FlushTimeout)
	}
	return *f.openErr.Load()
}

// Write queues a line, or loses it if too many wait.
func (f *File) Write(line []byte) {
	if f.closed.Load() {
		f.lost.Add(1)
		return
	}
	_, _ = f.queue.Write(line) // it never fails
}

// Close writes the waiting lines and closes the file, unless the disk stalls. Later lines are lost.
func (f *File) Close() error {
	if f == nil || f.closed.Swap(true) {
		return nil
	}
	f.queue.Flush()
	return nil
}

// Lost returns the number of lines that were dropped or could not be written.
func (f *File) Lost() uint64 {
	if f == nil {
		return 0
	}
	return f.lost.Load() + f.queue.Dropped()
}

func (f *File) writeBatch(lines []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var err error
	if len(lines) > 0 || !f.closed.Load() {
		err = f.followPath() // after an error, the old file serves until the path can be opened
	}
	f.openErr.Store(&err)
	if len(lines) > 0 {
		f.appendLines(lines)
	}
	if f.closed.Load() {
		f.replace(nil)
	}
}

// followPath opens the path, unless that leads to the open file.
func (f *File) followPath() error {
	open, errOpen := f.file.Stat()
	named, errNamed := os.Stat(f.path)
	if errOpen == nil && errNamed == nil && os.SameFile(open, named) {
		return nil
	}
	// Without O_NONBLOCK, opening a named pipe waits for its reader.
	file, err := os.OpenFile(f.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY|syscall.O_NONBLOCK, 0o644)
	if errors.Is(err, syscall.ENXIO) && errNamed == nil && named.Mode()&os.ModeNamedPipe != 0 {
		return fmt.Errorf("access log: the pipe %s has no reader; start that first, or name a file", f.path)
	}
	if err != nil {
		return fmt.Errorf("access log: %w", err)
	}
	f.replace(file)
	return nil
}

func (f *File) replace(file *os.File) {
	_ = f.file.Close() // there may be none, and nothing can bring back its lines
	f.file = file
	f.torn = false
}

// appendLines first ends a line that a full disk has cut, so that the next one is readable.
func (f *File) appendLines(lines []byte) {
	if f.torn {
		_, err := f.file.WriteString("\n")
		f.torn = err != nil
	}
	n := 0
	if !f.torn {
		n, _ = f.file.Write(lines) // it writes less after any error, also without a file
		f.torn = n > 0 && lines[n-1] != '\n'
	}
	f.lost.Add(uint64(bytes.Count(lines[n:], []byte("\n"))))
}
