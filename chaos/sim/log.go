package sim

import (
	"fmt"
	"log/slog"
	"strings"
	"time"
)

const maxFailures = 5

func (w *world) fail(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.mu.failures) < maxFailures {
		w.mu.failures = append(w.mu.failures, fmt.Sprintf("[%v] ", time.Since(w.began).Round(time.Millisecond))+fmt.Sprintf(format, args...))
	}
}

func (w *world) failed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.mu.failures) > 0
}

// logf adds a line to the report and to Config.Log.
func (w *world) logf(format string, args ...any) {
	line := fmt.Sprintf("[%v] ", time.Since(w.began).Round(time.Millisecond)) + fmt.Sprintf(format, args...)
	w.mu.Lock()
	w.mu.lines = append(w.mu.lines, line)
	w.mu.Unlock()
	if w.cfg.Log != nil {
		w.cfg.Log(line)
	}
}

// debugf writes a line only to Config.Log.
func (w *world) debugf(format string, args ...any) {
	if w.cfg.Log != nil {
		w.cfg.Log(fmt.Sprintf("    [%v] ", time.Since(w.began).Round(time.Millisecond)) + fmt.Sprintf(format, args...))
	}
}

// logger returns a process's logger, which fails the run on unexpected errors.
func (w *world) logger(p *process) *slog.Logger {
	if w.cfg.Log == nil {
		return slog.New(alarms{slog.DiscardHandler, p})
	}
	began := w.began
	text := slog.NewTextHandler(lines{w}, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.String("t", fmt.Sprint(time.Since(began).Round(time.Millisecond)))
		}
		return a
	}})
	return slog.New(alarms{text, p}).With("at", p.node.name)
}

// lines is an io.Writer that forwards log lines to Config.Log.
type lines struct{ w *world }

func (l lines) Write(b []byte) (int, error) {
	l.w.cfg.Log("    " + strings.TrimSpace(string(b)))
	return len(b), nil
}
