package node

import (
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// logOutput has a lock, because the limiter's timer also writes to it.
type logOutput struct {
	mu   sync.Mutex
	text strings.Builder
}

func (o *logOutput) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

// take returns what has been written since its last call.
func (o *logOutput) take() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	defer o.text.Reset()
	return o.text.String()
}

func TestFloodIsCountedAndOtherMessagesPass(t *testing.T) {
	for level, want := range map[slog.Level]int{slog.LevelInfo: maxLogLines, slog.LevelDebug: 10_000} {
		synctest.Test(t, func(t *testing.T) {
			var out logOutput
			log := limitFloods(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: level})))
			for i := range 10_000 {
				log.With("instance", i).Warn("flood")
			}
			log.Warn("rare")
			text := out.take()
			if got := strings.Count(text, "msg=flood"); got != want || !strings.Contains(text, "msg=rare") {
				t.Fatalf("%v: %d lines of the flood, want %d and the rare one", level, got, want)
			}
			time.Sleep(floodPeriod)
			synctest.Wait()
			text = out.take()
			if counted := strings.Contains(text, "message=flood lines=9900"); counted != (level == slog.LevelInfo) {
				t.Errorf("%v: after the period: %q", level, text)
			}
			log.Warn("flood")
			if !strings.Contains(out.take(), "msg=flood") {
				t.Errorf("%v: the next period omits the message", level)
			}
		})
	}
}
