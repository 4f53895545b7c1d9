package zmq

import (
	"maps"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

type pongRecorder struct {
	*transporttest.Recorder
	pongs chan bool
}

func (r pongRecorder) OnPong(drained bool) { r.pongs <- drained }

// A paused connection takes in little, survives heartbeat timeouts and loses nothing. libzmq's PONG tells
// whether it has a backlog.
func TestPauseAndPing(t *testing.T) {
	const batches, size = 1000, 16 << 10
	r := pongRecorder{transporttest.NewRecorder(), make(chan bool, 1)}
	l, p, on := subscribed(t, Config{}, r.Recorder)
	var c *conn
	var sock transport.Socket
	on(func() {
		for c = range l.conns {
			sock = c.handler.(*dialer)
			c.subscription.SubscribeHandler = r
		}
		c.tcpWindow = receiveWindow{size: minWindow, buffer: minBuffer, most: maxWindow}
		if c.tcpWindow.begin(c.fd); c.tcpWindow.size < 128<<10 {
			t.Errorf("a window of %d bytes is too small for the segments of loopback", c.tcpWindow.size)
		}
		l.SetCongested(true)
		sock.SetIntake(true, false)
	})
	for seq := range uint64(batches) {
		if err := p.Publish("", seq, make([]byte, size)); err != nil {
			t.Fatal(err)
		}
	}
	// The publisher has a backlog once the input has stopped.
	for unread, before, tries := 0, -1, 0; (unread == 0 || unread != before) && tries < 300; tries++ {
		time.Sleep(200 * time.Millisecond)
		on(func() { before, unread = unread, c.unread() })
	}
	on(func() {
		for range 2 * timeoutSweeps {
			c.sweep()
		}
		if n := len(r.Seen().Batches()); n > 0 || c.closed || c.backlog.bytes > 0 || c.unread() > 1<<20 {
			t.Errorf("while paused: %d batches delivered, %d bytes buffered, %d unread, closed %v", n, c.backlog.bytes, c.unread(), c.closed)
		}
		sock.Ping()
		sock.SetIntake(false, false)
	})
	wantPong := func(want bool) {
		t.Helper()
		select {
		case drained := <-r.pongs:
			if drained != want {
				t.Errorf("drained = %v, want %v", drained, want)
			}
		case <-time.After(time.Minute):
			t.Fatal("no PONG")
		}
	}
	wantPong(false)
	r.Await(t, "all batches", func(s transporttest.Seen) bool { return len(s.Batches()) == batches })
	on(sock.Ping)
	wantPong(true)
}

// The publisher's retransmission timeout can grow for the whole pause, so its silence afterwards proves nothing.
func TestPauseExtendsTheHeartbeatTimeout(t *testing.T) {
	const paused = 40
	l, _, on := subscribed(t, Config{}, transporttest.NewRecorder())
	on(func() {
		c := slices.Collect(maps.Keys(l.conns))[0]
		c.handler.(*dialer).SetIntake(true, false)
		for range paused {
			c.sweep()
		}
		c.handler.(*dialer).SetIntake(false, false)
		c.queued = false // as if the loop had found no input
		silent := 0
		for ; !c.closed && silent < 1000; silent++ {
			c.sweep()
		}
		if want := timeoutSweeps + paused; silent < want || silent > want+pingSweeps {
			t.Errorf("closed after %d silent sweeps, want about %d", silent, want)
		}
	})
}

func TestCongestionSuspendsTheKernelsTimeout(t *testing.T) {
	l, _, on := subscribed(t, Config{}, transporttest.NewRecorder())
	on(func() {
		for _, want := range []time.Duration{pingTTL, unreachableAfter} {
			l.SetCongested(want == pingTTL)
			c := slices.Collect(maps.Keys(l.conns))[0]
			if ms, err := unix.GetsockoptInt(c.fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); int64(ms) != want.Milliseconds() {
				t.Errorf("timeout %d ms, want %v: %v", ms, want, err)
			}
		}
	})
}

func TestWindowFollowsTheRate(t *testing.T) {
	w, received := receiveWindow{size: minWindow, buffer: minBuffer, most: maxWindow}, int64(0)
	for _, c := range []struct {
		perSweep  int64
		congested bool
		want      int
	}{{50 << 10, false, minWindow}, {50 << 20, true, minWindow}, {1 << 20, false, 256 << 10}, {50 << 20, false, maxWindow}, {100 << 10, false, minWindow}} {
		for range 30 {
			received += c.perSweep
			w.sweep(-1, received, c.congested)
		}
		if w.size != c.want || w.buffer < packetOverhead*w.size {
			t.Errorf("%+v: window %d in a buffer of %d", c, w.size, w.buffer)
		}
	}
}

// carry models a path that delivers one window per round trip, while the node is congested. It returns the bytes.
func carry(w *receiveWindow, roundTrip, d time.Duration, offered func(elapsed time.Duration) int64) (received int64) {
	start := time.Now()
	for at := roundTrip; at <= d; at += roundTrip {
		received = min(received+int64(w.size), offered(at))
		w.onInput(-1, received, start.Add(at))
		if at%sweepEvery < roundTrip {
			w.sweep(-1, received, true)
		}
	}
	return received
}

func TestDistanceIsNoCongestion(t *testing.T) {
	for _, distance := range []time.Duration{30 * time.Millisecond, 50 * time.Millisecond} {
		far := func() *receiveWindow {
			return &receiveWindow{size: minWindow, buffer: minBuffer, most: maxWindow, roundTrip: distance}
		}
		const batch, rate = 5_900_000, 1_500_000
		if got := carry(far(), distance, time.Second, func(time.Duration) int64 { return batch }); got < batch {
			t.Errorf("%v: %d bytes of a large batch arrive within a second", distance, got)
		}
		withBacklog := func(elapsed time.Duration) int64 { return int64(rate * (10 + elapsed.Seconds())) }
		if got := carry(far(), distance, 6*time.Second, withBacklog); got < withBacklog(6*time.Second) {
			t.Errorf("%v: a stream does not catch up: %d bytes", distance, got)
		}
		queued := far()
		if carry(queued, 3*distance, 5*time.Second, withBacklog); queued.size != minWindow {
			t.Errorf("%v: the window grows to %d behind a queue", distance, queued.size)
		}
		if w := far(); !w.inFlight(10<<10, distance) || w.inFlight(10<<10, 2*distance) || w.inFlight(minWindow, distance) {
			t.Errorf("%v: bytes in flight are confused with a backlog", distance)
		}
	}
}

func TestSocketBuffersFollowTheMemoryBudget(t *testing.T) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	var n Network
	n.sockets.Store(256)
	w := newReceiveWindow(fd)
	for _, c := range []struct{ limit, want int }{{4 << 20, 48 << 10}, {1 << 30, minBuffer}, {0, 24 << 10}} {
		n.LimitReadAhead(int64(c.limit))
		for range 3 {
			w.limit(fd, n.largestWindow())
		}
		got, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF)
		if got != c.want || got < packetOverhead*w.size || w.lacksMemory() != (c.want < minBuffer) {
			t.Errorf("%+v: a buffer of %d bytes for %+v: %v", c, got, w, err)
		}
	}
}

// The audit's ping works with libzmq, and the handler gets no response that it did not ask for.
func TestAuditPingsAFloodedConnection(t *testing.T) {
	r := pongRecorder{transporttest.NewRecorder(), make(chan bool, 100)}
	l, _, on := subscribed(t, Config{}, r.Recorder)
	caughtUp := false
	for deadline := time.Now().Add(time.Minute); !caughtUp && time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		on(func() {
			for c := range l.conns {
				c.subscription.SubscribeHandler = r
				c.calmLeft = calmAfterFlood
				c.window = time.Now() // no window ends
				caughtUp = c.caughtUp(c.window)
			}
		})
	}
	if !caughtUp || len(r.pongs) > 0 {
		t.Errorf("caught up: %t, and the handler got %d responses", caughtUp, len(r.pongs))
	}
}
