package raftlog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// HCLog returns a logger for Raft and its stores that writes to slog. It lowers three kinds of message to
// debug level: Raft's INFO lines, which describe its internals; warnings that occur in every start and join;
// and repeats about the same peer, because Raft logs every failed heartbeat to a dead server.
func HCLog(log *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Name: "raft", Level: hclog.Debug, Output: discard{}})
	l.RegisterSink(&sink{log: log, lastLogged: map[string]time.Time{}})
	return l
}

type discard struct{}

func (discard) Write(p []byte) (int, error) { return len(p), nil }

// repeatInterval is the minimum time between equal warnings about one peer.
const repeatInterval = time.Minute

// maxLoggedKeys bounds sink.lastLogged, which is cleared when it is full.
const maxLoggedKeys = 256

// sink forwards hclog messages to slog.
type sink struct {
	log        *slog.Logger         // immutable
	mu         sync.Mutex           // guards lastLogged
	lastLogged map[string]time.Time // time of the latest warning, by message and peer
}

// Accept implements hclog.SinkAdapter.
func (s *sink) Accept(_ string, level hclog.Level, msg string, args ...any) {
	out := slog.LevelDebug
	for i := range args {
		if f, ok := args[i].(hclog.Format); ok {
			args[i] = strings.TrimSpace(strings.Join(strings.Fields(hclogText(f)), " "))
		}
	}
	switch {
	case level < hclog.Warn || routine(msg, args) || !s.isNew(msg, args):
	case level >= hclog.Error:
		out = slog.LevelError
	default:
		out = slog.LevelWarn
	}
	s.log.Log(context.Background(), out, msg, args...)
}

// isNew reports whether a message was not logged for its peer within repeatInterval, and records it if so.
func (s *sink) isNew(msg string, args []any) bool {
	key := msg
	for _, name := range []string{"peer", "target"} {
		key += fmt.Sprint(" ", value(args, name))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if last, ok := s.lastLogged[key]; ok && time.Since(last) < repeatInterval {
		return false
	}
	if len(s.lastLogged) >= maxLoggedKeys {
		clear(s.lastLogged)
	}
	s.lastLogged[key] = time.Now()
	return true
}

// value returns an argument by name, or nil.
func value(args []any, name string) any {
	for i := 0; i+1 < len(args); i += 2 {
		if args[i] == name {
			return args[i+1]
		}
	}
	return nil
}

// routine reports whether a warning is expected during a normal start, join or shutdown.
func routine(msg string, args []any) bool {
	switch msg {
	case "failed to decode incoming command":
		return closing(args) // logged for every connection at shutdown
	case "no known peers, aborting election":
		return true // the server has not joined yet
	case "heartbeat timeout reached, starting election":
		return fmt.Sprint(value(args, "last-leader-id")) == "" // there has been no leader yet
	case "failed to get previous log":
		wanted, _ := value(args, "previous-index").(uint64)
		last, _ := value(args, "last-index").(uint64)
		return wanted > last // the local log is behind, as after a restart, and has no hole
	case "appendEntries rejected, sending older logs":
		return true // the follower catches up, and logs a fault of its log itself
	}
	return false
}

// closing reports whether args contain the error of a transport that is shutting down.
func closing(args []any) bool {
	for _, a := range args {
		if err, ok := a.(error); ok && errors.Is(err, raft.ErrTransportShutdown) {
			return true
		}
	}
	return false
}

func hclogText(f hclog.Format) string {
	if len(f) == 0 {
		return ""
	}
	text, _ := f[0].(string)
	return text
}
