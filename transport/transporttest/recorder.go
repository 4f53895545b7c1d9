package transporttest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// waitTimeout is how long the suite waits for an expected event. It is generous because test machines are
// busy, and only a failing test waits that long.
const waitTimeout = 20 * time.Second

// Recorder is a handler for subscriptions and replay sockets that records messages and connections, so that a test can
// wait for them. Its methods are safe for concurrent use.
type Recorder struct {
	transport.NopHandler
	// Do, if set, runs on the loop before each message is recorded. If it returns false, the message is
	// not recorded. Set it before the first message can arrive.
	Do func(frames [][]byte) bool

	// mu guards the fields that it contains.
	mu struct {
		sync.Mutex
		changed     chan struct{} // closed and replaced at each change
		messages    [][][]byte    // copies of the recorded messages
		connects    int           // calls of OnConnect
		disconnects int           // calls of OnDisconnect
		log         []string      // all events in order; see Seen.Log
	}
}

// NewRecorder returns an empty recorder.
func NewRecorder() *Recorder {
	r := &Recorder{}
	r.mu.changed = make(chan struct{})
	return r
}

func (r *Recorder) change(fn func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fn()
	close(r.mu.changed)
	r.mu.changed = make(chan struct{})
}

// OnMessage implements transport.SubscribeHandler.
func (r *Recorder) OnMessage(frames [][]byte) {
	if r.Do != nil && !r.Do(frames) {
		return
	}
	kept := make([][]byte, len(frames))
	for i, f := range frames {
		kept[i] = bytes.Clone(f)
	}
	r.change(func() {
		r.mu.messages = append(r.mu.messages, kept)
		r.mu.log = append(r.mu.log, describe(kept))
	})
}

// OnReply implements transport.ReplayHandler.
func (r *Recorder) OnReply(frames [][]byte) { r.OnMessage(frames) }

// OnConnect implements both handlers.
func (r *Recorder) OnConnect() {
	r.change(func() {
		r.mu.connects++
		r.mu.log = append(r.mu.log, "+")
	})
}

// OnDisconnect implements both handlers.
func (r *Recorder) OnDisconnect() {
	r.change(func() {
		r.mu.disconnects++
		r.mu.log = append(r.mu.log, "-")
	})
}

// describe formats a batch as topic:sequence:size and a two-frame reply as sequence:size. It quotes others.
func describe(frames [][]byte) string {
	if len(frames) == 3 && len(frames[1]) == 8 {
		return fmt.Sprintf("%s:%d:%d", frames[0], binary.BigEndian.Uint64(frames[1]), len(frames[2]))
	}
	if len(frames) == 2 && len(frames[0]) == 8 {
		return fmt.Sprintf("%d:%d", binary.BigEndian.Uint64(frames[0]), len(frames[1]))
	}
	return fmt.Sprintf("%q", frames)
}

// Seen is a snapshot of the events that a Recorder has recorded.
type Seen struct {
	Messages              [][][]byte
	Connects, Disconnects int
	Log                   []string // in order: "+" per connect, "-" per disconnect, and a summary per message
}

// Seen returns a snapshot.
func (r *Recorder) Seen() Seen {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.seenLocked()
}

func (r *Recorder) seenLocked() Seen {
	// Both slices are only appended to or replaced, so a snapshot need not copy them.
	return Seen{slices.Clip(r.mu.messages), r.mu.connects, r.mu.disconnects, slices.Clip(r.mu.log)}
}

// Forget drops the messages and the log. It keeps the connection counts.
func (r *Recorder) Forget() {
	r.change(func() { r.mu.messages, r.mu.log = nil, nil })
}

// Await waits until ok accepts a snapshot, and returns that snapshot. It fails the test after 20 s.
func (r *Recorder) Await(t testing.TB, what string, ok func(Seen) bool) Seen {
	t.Helper()
	return r.awaitRetrying(t, what, nil, ok)
}

// awaitRetrying is like Await, and calls retry, if not nil, every 10 ms.
func (r *Recorder) awaitRetrying(t testing.TB, what string, retry func(), ok func(Seen) bool) Seen {
	t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		r.mu.Lock()
		seen, changed := r.seenLocked(), r.mu.changed
		r.mu.Unlock()
		if ok(seen) {
			return seen
		}
		select {
		case <-changed:
		case <-tick.C:
			if retry != nil {
				retry()
			}
		case <-deadline.C:
			log := seen.Log
			if len(log) > 20 {
				log = log[len(log)-20:]
			}
			t.Fatalf("waited %v for %s; saw %d messages, %d connects, %d disconnects, last %q",
				waitTimeout, what, len(seen.Messages), seen.Connects, seen.Disconnects, log)
		}
	}
}

// probe is the payload prefix of a batch that a test resends until it arrives. Only its arrival proves that a
// subscription is active, because the subscription reaches the publisher after the connection is made.
const probe = "probe"

// AwaitStream sends probes through p until r receives one, and then drops the probes received so far. The
// probes carry topic and are not recorded for replay.
func (r *Recorder) AwaitStream(t testing.TB, p transport.Publisher, topic string) {
	t.Helper()
	mark := fmt.Appendf(nil, "%s %p %d", probe, p, time.Now().UnixNano())
	var zero [8]byte
	r.awaitRetrying(t, "the first message of "+p.Endpoint(), func() {
		if err := p.SendRaw([]byte(topic), zero[:], mark); err != nil {
			t.Errorf("send a probe: %v", err)
		}
	}, func(s Seen) bool {
		return slices.ContainsFunc(s.Messages, func(m [][]byte) bool { return len(m) == 3 && bytes.Equal(m[2], mark) })
	})
	r.dropProbes()
}

// dropProbes removes the probes from the recorded messages. They stay in the log.
func (r *Recorder) dropProbes() {
	r.change(func() {
		r.mu.messages = slices.DeleteFunc(slices.Clone(r.mu.messages), isProbe)
	})
}

func isProbe(m [][]byte) bool {
	return len(m) == 3 && bytes.HasPrefix(m[2], []byte(probe))
}

// Batches returns the messages that are not probes.
func (s Seen) Batches() [][][]byte {
	return slices.DeleteFunc(slices.Clone(s.Messages), isProbe)
}

// Sequences returns the sequence numbers of the batches that have the form [topic][sequence][payload].
func (s Seen) Sequences() []uint64 {
	var out []uint64
	for _, m := range s.Batches() {
		if len(m) == 3 && len(m[1]) == 8 {
			out = append(out, binary.BigEndian.Uint64(m[1]))
		}
	}
	return out
}
