package node

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// A message is written at most maxLogLines times in a period, which begins with its first line.
const (
	maxLogLines = 100
	floodPeriod = 10 * time.Second
)

// limitFloods returns a logger that omits the excess of each message, and counts it in one line at the end of the period.
// One fault of a large fleet would otherwise write a line for each stream. A log at debug level stays complete.
func limitFloods(log *slog.Logger) *slog.Logger {
	if log.Enabled(context.Background(), slog.LevelDebug) {
		return log
	}
	return slog.New(floodHandler{log.Handler(), &floodLimiter{log: log, lines: map[logKind]int{}}})
}

type logKind struct {
	level   slog.Level
	message string
}

type floodLimiter struct {
	log   *slog.Logger
	mu    sync.Mutex
	lines map[logKind]int // in the current period, including those omitted
}

func (l *floodLimiter) admit(k logKind) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines[k]++
	if l.lines[k] == 1 {
		time.AfterFunc(floodPeriod, func() { l.endPeriod(k) })
	}
	return l.lines[k] <= maxLogLines
}

func (l *floodLimiter) endPeriod(k logKind) {
	l.mu.Lock()
	omitted := l.lines[k] - maxLogLines
	delete(l.lines, k)
	l.mu.Unlock()
	if omitted > 0 {
		l.log.Log(context.Background(), k.level, "further lines with this message were omitted", "message", k.message, "lines", omitted)
	}
}

type floodHandler struct {
	slog.Handler
	limiter *floodLimiter
}

func (h floodHandler) Handle(ctx context.Context, r slog.Record) error {
	if !h.limiter.admit(logKind{r.Level, r.Message}) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h floodHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return floodHandler{h.Handler.WithAttrs(attrs), h.limiter}
}

func (h floodHandler) WithGroup(name string) slog.Handler {
	return floodHandler{h.Handler.WithGroup(name), h.limiter}
}
