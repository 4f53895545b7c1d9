package logflood

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestFloodIsCountedAndOtherMessagesPass(t *testing.T) {
	for level, want := range map[slog.Level]int{slog.LevelInfo: maxLines, slog.LevelDebug: 10_000} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			log := Limit(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: level})))
			for i := range 10_000 {
				log.With("instance", i).Warn("flood")
			}
			log.Warn("rare")
			if got := strings.Count(out.String(), "msg=flood"); got != want || !strings.Contains(out.String(), "msg=rare") {
				t.Fatalf("%v: %d lines of the flood, want %d and the rare one", level, got, want)
			}
			out.Reset()
			time.Sleep(period)
			synctest.Wait()
			if counted := strings.Contains(out.String(), "message=flood lines=9900"); counted != (level == slog.LevelInfo) {
				t.Errorf("%v: after the period: %q", level, out.String())
			}
			log.Warn("flood")
			if !strings.Contains(out.String(), "msg=flood") {
				t.Errorf("%v: the next period omits the message", level)
			}
		})
	}
}
