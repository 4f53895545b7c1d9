package raftlog

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

// A dead peer causes one log line per minute, and a start or join causes none. Other warnings pass through.
func TestRaftIsQuiet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b bytes.Buffer
		log := HCLog(slog.New(slog.NewTextHandler(&b, nil)))
		expectLines := func(what string, want int) {
			t.Helper()
			if n := strings.Count(b.String(), "\n"); n != want {
				t.Errorf("%s: %d lines, want %d:\n%s", what, n, want, &b)
			}
			b.Reset()
		}
		log.Warn("heartbeat timeout reached, starting election", "last-leader-addr", "", "last-leader-id", "")
		log.Warn("no known peers, aborting election")
		log.Warn("failed to get previous log", "previous-index", uint64(7), "last-index", uint64(0), "error", "log not found")
		log.Warn("failed to get previous log", "previous-index", uint64(7), "last-index", uint64(5), "error", "log not found")
		log.Warn("appendEntries rejected, sending older logs", "peer", hclog.Fmt("%v", "b"), "next", 1)
		log.Info("entering follower state")
		expectLines("a start, a join and a restart", 0)
		for range 119 {
			log.Error("failed to heartbeat to", "peer", "b", "error", "refused")
			log.Error("failed to heartbeat to", "peer", "c", "error", "refused")
			time.Sleep(time.Second)
		}
		expectLines("two dead peers for two minutes", 4)
		log.Warn("heartbeat timeout reached, starting election", "last-leader-addr", "b", "last-leader-id", "b")
		log.Warn("failed to get previous log", "previous-index", uint64(7), "last-index", uint64(9), "error", "log not found")
		expectLines("a leader that is lost, a log with a hole", 2)
	})
}
