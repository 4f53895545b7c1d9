package gossip

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"
)

const (
	logEvery = 10 * time.Second
	// logKinds bounds the number of message kinds that the throttle tracks.
	logKinds = 128
)

// throttle logs at most one message of each kind per logEvery, and counts the suppressed ones. It is also the
// io.Writer behind memberlist's logger.
type throttle struct {
	log *slog.Logger // immutable
	mu  struct {
		sync.Mutex
		kinds map[string]*kind // cleared when it reaches logKinds
	}
}

// kind is the throttle's state for one kind of message. throttle.mu guards it.
type kind struct {
	last    time.Time // when a message was last logged
	dropped int       // messages suppressed since then
}

func newThrottle(log *slog.Logger) *throttle {
	t := &throttle{log: log}
	t.mu.kinds = map[string]*kind{}
	return t
}

// emit logs a message unless one of the same kind was logged within logEvery.
func (t *throttle) emit(level slog.Level, kind, msg string, args ...any) {
	if !t.log.Enabled(context.Background(), level) {
		return
	}
	dropped, ok := t.pass(kind)
	if !ok {
		return
	}
	if dropped > 0 {
		args = append(args, "left_out", dropped)
	}
	t.log.Log(context.Background(), level, msg, args...)
}

func (t *throttle) pass(name string) (dropped int, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	k := t.mu.kinds[name]
	if k == nil {
		if len(t.mu.kinds) >= logKinds {
			clear(t.mu.kinds)
		}
		t.mu.kinds[name] = &kind{last: now}
		return 0, true
	}
	if now.Sub(k.last) < logEvery {
		k.dropped++
		return 0, false
	}
	dropped = k.dropped
	k.last, k.dropped = now, 0
	return dropped, true
}

// Write logs one line from memberlist, in the form "[LEVEL] memberlist: text". Errors become warnings, because
// they concern single packets and streams, which memberlist retries. INFO lines describe its internals and
// become debug messages.
func (t *throttle) Write(line []byte) (int, error) {
	text := strings.TrimSpace(string(line))
	level := slog.LevelWarn
	if rest, ok := strings.CutPrefix(text, "["); ok {
		if name, rest, ok := strings.Cut(rest, "] "); ok {
			text = rest
			if name == "DEBUG" || name == "INFO" || strings.HasSuffix(rest, net.ErrClosed.Error()) { // ErrClosed is expected at shutdown
				level = slog.LevelDebug
			}
		}
	}
	text = strings.TrimPrefix(text, "memberlist: ")
	t.emit(level, "memberlist "+kindOf(text), "memberlist: "+text)
	return len(line), nil
}

// kindOf returns the constant prefix of a message: the words before the first one that contains a digit, a
// quote, a colon, "=" or "%".
func kindOf(text string) string {
	end := 0
	for _, word := range strings.SplitAfter(text, " ") {
		if strings.ContainsAny(word, "0123456789'\":=%") {
			break
		}
		end += len(word)
	}
	return text[:end]
}
