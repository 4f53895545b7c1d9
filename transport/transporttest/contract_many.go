package transporttest

import (
	"encoding/binary"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// orderChecker is a handler that checks the order of a stream without storing it. The loop goroutine owns it.
type orderChecker struct {
	transport.NopHandler
	t      *testing.T
	ready  func() // called at the first message
	done   func() // called at the batch with sequence last
	last   uint64 // final sequence of the stream
	probed bool   // a message has arrived
	next   uint64 // sequence of the latest batch
}

func (c *orderChecker) OnMessage(frames [][]byte) {
	if !c.probed {
		c.probed = true
		c.ready()
	}
	if isProbe(frames) {
		return
	}
	got := bigEndian(frames[1])
	if c.next++; got != c.next {
		c.t.Errorf("got sequence %d, want %d", got, c.next)
		c.next = got
	}
	if got == c.last {
		c.done()
	}
}

func testManySubscriptions(t *testing.T, h Harness) {
	const subscriptions, publishers, n = 1000, 4, 20
	net := h.New(t)
	l := start(t, net, "many")
	ready, done := newCountdown(subscriptions), newCountdown(subscriptions)
	var ps []transport.Publisher
	for range publishers {
		ps = append(ps, openPublisher(t, net, transport.PublisherConfig{Endpoint: h.Bind(t)}))
	}
	for i := range subscriptions {
		subscribe(t, l, transport.SubscribeConfig{Endpoint: ps[i%publishers].Endpoint()},
			&orderChecker{t: t, ready: ready.done, done: done.done, last: n})
	}
	ready.await(t, "every subscription to stand", func() {
		for _, p := range ps {
			if err := p.SendRaw(nil, make([]byte, 8), []byte(probe)); err != nil {
				t.Errorf("send a probe: %v", err)
			}
		}
	})
	for seq := uint64(1); seq <= n; seq++ {
		for _, p := range ps {
			publish(t, p, "t", seq, []byte("payload"))
		}
	}
	done.await(t, "every subscription to get everything", nil)
	if s := l.Stats(); s.Sockets != subscriptions || s.Connects != subscriptions {
		t.Errorf("stats: %+v", s)
	}
}

func bigEndian(b []byte) uint64 { return binary.BigEndian.Uint64(b) }

// countdown waits for a fixed number of events. It is safe for concurrent use.
type countdown struct {
	left atomic.Int64  // events still missing
	zero chan struct{} // closed when left reaches 0
}

func newCountdown(n int64) *countdown {
	c := &countdown{zero: make(chan struct{})}
	c.left.Store(n)
	return c
}

func (c *countdown) done() {
	if c.left.Add(-1) == 0 {
		close(c.zero)
	}
}

// await waits until the count reaches zero, and fails the test after waitTimeout. It calls retry, if not nil,
// at intervals that grow from 50 ms to 2 s.
func (c *countdown) await(t testing.TB, what string, retry func()) {
	t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	// The interval grows, because probes to many peers can starve the handshakes that are awaited.
	interval := 50 * time.Millisecond
	tick := time.NewTimer(interval)
	defer tick.Stop()
	for {
		select {
		case <-c.zero:
			return
		case <-tick.C:
			if retry != nil {
				retry()
			}
			interval = min(2*interval, 2*time.Second)
			tick.Reset(interval)
		case <-deadline.C:
			t.Fatalf("waited %v for %s: %d are missing", waitTimeout, what, c.left.Load())
		}
	}
}
