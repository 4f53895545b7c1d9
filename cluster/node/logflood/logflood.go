// Package logflood keeps one fault of a large fleet from writing a line for each of its streams.
package logflood

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// A message is written at most maxLines times in a period, which begins with its first line.
const (
	maxLines = 100
	period   = 10 * time.Second
)

// Limit returns a logger that omits the excess of each message, and counts it in one line at the end of the period.
// A log at debug level stays complete.
func Limit(log *slog.Logger) *slog.Logger {
	if log.Enabled(context.Background(), slog.LevelDebug) {
		return log
	}
	return slog.New(handler{log.Handler(), &limiter{log: log, lines: map[kind]int{}}})
}

type kind struct {
	level   slog.Level
	message string
}

type limiter struct {
	log   *slog.Logger
	mu    sync.Mutex
	lines map[kind]int // in the current period, including those omitted
}

func (l *limiter) admit(k kind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[k]++
	if l.lines[k] == 1 {
		time.AfterFunc(period, func() { l.endPeriod(k) })
	}
	return l.lines[k] <= maxLines
}

func (l *limiter) endPeriod(k kind) {
	l.mu.Lock()
	omitted := l.lines[k] - maxLines
	delete(l.lines, k)
	l.mu.Unlock()
	if omitted > 0 {
		l.log.Log(context.Background(), k.level, "further lines with this message were omitted", "message", k.message, "lines", omitted)
	}
}

type handler struct {
	slog.Handler
	limiter *limiter
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	if !h.limiter.admit(kind{r.Level, r.Message}) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.limiter}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.limiter}
}
