package server

import (
	"fmt"
	"net/http"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/internal/wire"
)

// accessLog writes one line of JSON per request. A nil *accessLog is disabled. The fields outside mu are
// immutable after construction.
type accessLog struct {
	path    string // of the log file
	traceID string // name of the request header that carries the trace ID
	local   bool   // timestamps are in local time instead of UTC
	mu      struct {
		sync.Mutex
		file *os.File // nil before reopen and after close
		buf  []byte   // reused for each line
		lost uint64   // records that could not be written
	}
}

func newAccessLog(cfg Config) *accessLog {
	if cfg.AccessLog == "" {
		return nil
	}
	return &accessLog{path: cfg.AccessLog, traceID: cfg.TraceIDHeader, local: cfg.AccessLogLocalTime}
}

// reopen opens the file by its path again, after a rotation has moved it away.
func (l *accessLog) reopen() error {
	if l == nil {
		return nil
	}
	f, err := os.OpenFile(l.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("access log: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	old := l.mu.file
	l.mu.file = f
	if old != nil {
		return old.Close()
	}
	return nil
}

func (l *accessLog) close() error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.file == nil {
		return nil
	}
	err := l.mu.file.Close()
	l.mu.file = nil
	return err
}

// record writes the line of a finished request.
func (l *accessLog) record(c *call, start time.Time, took time.Duration) {
	if l == nil {
		return
	}
	end := start.Add(took).UTC()
	if l.local {
		end = end.Local()
	}
	trace := c.r.Header.Get(l.traceID)
	model := c.model
	if trace == "" {
		trace = "-"
	}
	if model == "" {
		model = "-"
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.file == nil {
		l.mu.lost++
		return
	}
	b := append(l.mu.buf[:0], `{"ts":"`...)
	b = end.AppendFormat(b, "2006-01-02T15:04:05.000Z07:00")
	b = wire.AppendStringField(append(b, '"'), "trace_id", trace)
	b = wire.AppendStringField(b, "method", c.r.Method)
	b = wire.AppendStringField(b, "path", c.route.path)
	b = wire.AppendStringField(b, "model", model)
	b = wire.AppendUintField(b, "status", uint64(c.code))
	b = strconv.AppendFloat(wire.AppendKey(b, "duration_ms"), float64(took)/float64(time.Millisecond), 'f', 3, 64)
	l.mu.buf = append(b, "}\n"...)
	if _, err := l.mu.file.Write(l.mu.buf); err != nil {
		l.mu.lost++
	}
}

func (l *accessLog) lost() uint64 {
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.lost
}

// reopenLogs serves POST /reopen_logs. It ignores the request body.
func (c *call) reopenLogs() error {
	if err := c.router.access.reopen(); err != nil {
		return &apiError{status: http.StatusInternalServerError, text: err.Error()}
	}
	return c.ok(http.StatusOK)
}
