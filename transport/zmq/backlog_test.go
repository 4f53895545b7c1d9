package zmq

import (
	"context"
	"encoding/binary"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// subscribed runs a loop with one subscription to a libzmq publisher. on runs a function on the loop.
func subscribed(t *testing.T, cfg Config, r *transporttest.Recorder) (l *loop, p transport.Publisher, on func(func())) {
	t.Helper()
	cfg.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if p, err = n.NewPublisher(transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*", Buffer: 1}); err != nil {
		t.Fatal(err)
	}
	tl, err := n.NewLoop("test")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- tl.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		for _, err := range []error{<-done, p.Close(), n.Close()} {
			if err != nil {
				t.Error(err)
			}
		}
	})
	on = func(fn func()) {
		ran := make(chan struct{})
		tl.Post(func() { defer close(ran); fn() })
		<-ran
	}
	on(func() { _, err = tl.Subscribe(transport.SubscribeConfig{Endpoint: p.Endpoint()}, r) })
	if err != nil {
		t.Fatal(err)
	}
	r.AwaitStream(t, p, "")
	return tl.(*loop), p, on
}

// TestFullQueueWithHeartbeats keeps the receive queue full for many heartbeat timeouts, which would abort a
// libzmq subscriber. The queue must stay within its budget, lose nothing and be freed afterwards.
func TestFullQueueWithHeartbeats(t *testing.T) {
	const budget, batches, size = 4 * segmentSize, 2000, 16 << 10
	var slow atomic.Bool
	var next uint64
	r := transporttest.NewRecorder()
	r.Do = func(m [][]byte) bool {
		if len(m[2]) != size {
			return true
		}
		if seq := binary.BigEndian.Uint64(m[1]); seq != next {
			t.Errorf("got batch %d, want %d", seq, next)
		}
		if next++; slow.Load() {
			time.Sleep(turnTime)
		}
		return next == batches
	}
	l, p, on := subscribed(t, Config{ReceiveBytes: budget}, r)
	slow.Store(true)
	on(func() { // the loop is blocked, so the burst waits in the kernel and the publisher
		for seq := range uint64(batches) {
			if err := p.Publish("", seq, make([]byte, size)); err != nil {
				t.Error(err)
			}
		}
	})
	full := false
	for deadline := time.Now().Add(time.Minute); !full && time.Now().Before(deadline); {
		on(func() {
			l.caughtUp = time.Time{} // as if it had been behind for long
			used := l.net.streamBytes.Load()
			if used > budget {
				t.Errorf("%d bytes are queued, the budget is %d", used, budget)
			}
			if full = used == budget; full {
				for c := range l.conns {
					for range 10 * timeoutSweeps {
						c.sweep()
					}
				}
			}
		})
	}
	slow.Store(false)
	if !full {
		t.Fatal("the queue never filled")
	}
	seen := r.Await(t, "the last batch", func(s transporttest.Seen) bool { return len(s.Batches()) == 1 })
	if seen.Connects != 1 || seen.Disconnects != 0 {
		t.Errorf("%d connects and %d disconnects, want 1 and 0", seen.Connects, seen.Disconnects)
	}
	on(func() {
		if used := l.net.streamBytes.Load(); used != 0 {
			t.Errorf("%d bytes are still held after the burst", used)
		}
	})
}

// TestPeerHeartbeatReplacesOurs checks that a peer's PING saves one of ours, but does not delay the timeout.
func TestPeerHeartbeatReplacesOurs(t *testing.T) {
	l, _, on := subscribed(t, Config{}, transporttest.NewRecorder())
	on(func() {
		for c := range l.conns {
			c.command([]byte(pingName+"\x00\x00"), 0)
			c.queued, c.unanswered = false, 0
			c.connecting, c.age = true, -100 // keeps what is sent in unsent, without a connect timeout
			c.pingPhase = 0
			sweeps, firstPing := 0, 0
			for ; !c.closed && sweeps < 50; sweeps++ {
				if c.sweep(); firstPing == 0 && len(c.unsent) > 0 {
					firstPing = sweeps + 1
				}
			}
			if firstPing != 2*pingSweeps || sweeps > pingSweeps+timeoutSweeps {
				t.Errorf("first PING after %d sweeps, closed after %d; want %d and at most %d", firstPing, sweeps, 2*pingSweeps, pingSweeps+timeoutSweeps)
			}
			return
		}
		t.Error("no connection")
	})
}

// TestHeartbeat checks that libzmq answers our PING, and that a peer that does not is disconnected.
func TestHeartbeat(t *testing.T) {
	r := transporttest.NewRecorder()
	l, _, on := subscribed(t, Config{}, r)
	var c *conn
	on(func() {
		for c = range l.conns {
			for range pingSweeps + 1 {
				c.sweep()
			}
		}
	})
	answered := false
	for deadline := time.Now().Add(10 * time.Second); !answered && time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		on(func() { answered = c.unanswered == 0 && !c.closed })
	}
	if !answered {
		t.Fatal("no PONG arrived")
	}
	on(func() { // no input is read in between, as if the peer were silent
		c.drain(time.Now().Add(time.Second))
		c.queued, c.unanswered = false, 0
		sweeps := 0
		for ; !c.closed && sweeps < 100; sweeps++ {
			c.sweep()
		}
		if sweeps <= timeoutSweeps || sweeps > pingSweeps+timeoutSweeps {
			t.Errorf("closed after %d sweeps, want %d to %d", sweeps, timeoutSweeps+1, pingSweeps+timeoutSweeps)
		}
	})
	r.Await(t, "a new connection", func(s transporttest.Seen) bool { return s.Disconnects == 1 && s.Connects == 2 })
}

// TestBusyPeerGetsFewerPings also checks that the peer gets them often enough to keep the connection.
func TestBusyPeerGetsFewerPings(t *testing.T) {
	l, _, on := subscribed(t, Config{}, transporttest.NewRecorder())
	on(func() {
		for c := range l.conns {
			c.connecting, c.age, c.pingPhase = true, -100, 0 // keeps what is sent in unsent
			pings, seconds := 0, int(pingTTL/sweepEvery)
			for range seconds {
				c.delivered, c.unanswered, c.unsent = true, 0, nil
				if c.sweep(); len(c.unsent) > 0 {
					pings++
				}
			}
			if pings != 4 {
				t.Errorf("%d PINGs in %d s, want 4", pings, seconds)
			}
			return
		}
		t.Error("no connection")
	})
}

func TestSweepOfManyConnectionsIsSpreadOverItsInterval(t *testing.T) {
	for conns, most := range map[int]int{smallSweep: smallSweep, 1600: 1600 / sweepParts} {
		synctest.Test(t, func(t *testing.T) {
			network, err := New(Config{})
			if err != nil {
				t.Fatal(err)
			}
			defer network.Close()
			l := &loop{net: network, conns: map[*conn]struct{}{}}
			for i := range conns {
				c := &conn{loop: l, sweepPart: i % sweepParts}
				c.fd = -1
				l.conns[c] = struct{}{}
			}
			l.sweepAll()
			swept := 0
			for range sweepParts {
				l.timers.Run(time.Now())
				ages := 0
				for c := range l.conns {
					ages += c.age
				}
				if ages-swept > most {
					t.Errorf("%d of %d connections at once", ages-swept, conns)
				}
				swept = ages
				time.Sleep(sweepEvery / sweepParts)
			}
			if swept != conns {
				t.Errorf("%d sweeps of %d connections", swept, conns)
			}
		})
	}
}
