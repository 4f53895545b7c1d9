// Package accesslog writes one line of JSON for each request. A node writes to its File directly. A proxy or picker
// puts a Queue before it, because no response may wait for a disk.
package accesslog

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// Request has the fields with which every line begins.
type Request struct {
	End                        time.Time // in the zone of the log
	Took                       time.Duration
	Trace, Method, Path, Model string
	Status                     int
}

// Append begins a line. The caller may add fields, and ends it with EndLine.
func (r *Request) Append(b []byte) []byte {
	b = r.End.AppendFormat(append(b, `{"ts":"`...), "2006-01-02T15:04:05.000Z07:00")
	b = wire.AppendStringField(append(b, '"'), "trace_id", cmp.Or(r.Trace, "-"))
	b = wire.AppendStringField(b, "method", cmp.Or(r.Method, "-"))
	b = wire.AppendStringField(b, "path", r.Path)
	b = wire.AppendStringField(b, "model", cmp.Or(r.Model, "-"))
	b = wire.AppendUintField(b, "status", uint64(r.Status))
	return AppendMillis(b, "duration_ms", r.Took)
}

// AppendMillis appends a field with a time in milliseconds.
func AppendMillis(b []byte, key string, d time.Duration) []byte {
	return strconv.AppendFloat(wire.AppendKey(b, key), float64(d)/float64(time.Millisecond), 'f', 3, 64)
}

// EndLine ends the line that Request.Append began.
func EndLine(b []byte) []byte { return append(b, "}\n"...) }

// Zone returns the zone of the timestamps.
func Zone(local bool) *time.Location {
	if local {
		return time.Local
	}
	return time.UTC
}

// File is a log file. It is safe for concurrent use. A nil *File is disabled.
type File struct {
	path string
	lost atomic.Uint64

	mu   sync.Mutex
	file *os.File // nil before Reopen and after Close
	torn bool     // a failed write has left a part of a line
}

// New returns a file that is not open yet, or nil without a path.
func New(path string) *File {
	if path == "" {
		return nil
	}
	return &File{path: path}
}

// Reopen opens the file by its path, also after a rotation has moved it away.
func (f *File) Reopen() error {
	if f == nil {
		return nil
	}
	file, err := os.OpenFile(f.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("access log: %w", err)
	}
	return f.replace(file)
}

// Close closes the file. Later lines are lost.
func (f *File) Close() error {
	if f == nil {
		return nil
	}
	return f.replace(nil)
}

func (f *File) replace(file *os.File) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	old := f.file
	f.torn = f.torn && isSame(old, file)
	f.file = file
	if old == nil {
		return nil
	}
	return old.Close()
}

func isSame(a, b *os.File) bool {
	x, errX := a.Stat()
	y, errY := b.Stat()
	return errX == nil && errY == nil && os.SameFile(x, y)
}

// moved reports whether the path no longer leads to the open file.
func (f *File) moved() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	open, errOpen := f.file.Stat()
	named, errNamed := os.Stat(f.path)
	return errOpen != nil || errNamed != nil || !os.SameFile(open, named)
}

// Write appends whole lines. It first ends a line that a full disk has cut, so that the next one is readable.
func (f *File) Write(lines []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.torn {
		_, err := f.file.WriteString("\n")
		f.torn = err != nil
	}
	n := 0
	if !f.torn {
		n, _ = f.file.Write(lines) // it writes less after any error, also without a file
		f.torn = n > 0 && lines[n-1] != '\n'
	}
	if n < len(lines) {
		f.lost.Add(uint64(bytes.Count(lines[n:], []byte("\n"))))
	}
}

// Lost returns the number of lines that could not be written.
func (f *File) Lost() uint64 {
	if f == nil {
		return 0
	}
	return f.lost.Load()
}
