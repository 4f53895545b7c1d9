package zmq_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// sleeper is a handler that takes 1 ms per message without using the CPU.
type sleeper struct {
	transport.NopHandler
	handled *atomic.Int64
}

func (s sleeper) OnMessage([][]byte) {
	time.Sleep(time.Millisecond)
	s.handled.Add(1)
}
func (s sleeper) OnReply(frames [][]byte) { s.OnMessage(frames) }

// TestLargeMessagesDoNotDelayOtherStreams gives several sockets long backlogs of large messages and a slow
// handler. A message of another stream must wait for only a few of them.
func TestLargeMessagesDoNotDelayOtherStreams(t *testing.T) {
	const busy, batches, size = 4, 1200, 16 << 10
	for name, startBacklog := range map[string]func(t *testing.T, l transport.Loop, p transport.Publisher, h sleeper){
		"streams": func(t *testing.T, l transport.Loop, p transport.Publisher, h sleeper) {
			for range busy {
				subscribe(t, l, transport.SubscribeConfig{Endpoint: p.Endpoint()}, h)
			}
			await(t, "the streams", func() (string, bool) {
				if err := p.Publish("", 0, nil); err != nil {
					t.Fatal(err)
				}
				n := h.handled.Load()
				return fmt.Sprint(n, " handled"), n > 4*busy
			})
			for seq := range uint64(batches) {
				if err := p.Publish("", seq, make([]byte, size)); err != nil {
					t.Fatal(err)
				}
			}
		},
		"replays": func(t *testing.T, l transport.Loop, p transport.Publisher, h sleeper) {
			for seq := range uint64(batches) {
				if err := p.Record("", seq, make([]byte, size)); err != nil {
					t.Fatal(err)
				}
			}
			onLoop(l, func() {
				for range busy {
					s, err := l.OpenReplay(p.ReplayEndpoint(), 0, h)
					if err == nil {
						err = s.Request(0)
					}
					if err != nil {
						t.Error(err)
					}
				}
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNetwork(t, zmq.Config{PublisherLoops: 2})
			l := startLoop(t, n)
			large := newPublisher(t, n, transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*", ReplayEndpoint: "tcp://127.0.0.1:*"})
			quiet := newPublisher(t, n, transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
			r := transporttest.NewRecorder()
			subscribe(t, l, transport.SubscribeConfig{Endpoint: quiet.Endpoint()}, r)
			r.AwaitStream(t, quiet, "")
			h := sleeper{handled: new(atomic.Int64)}
			startBacklog(t, l, large, h)
			begun := h.handled.Load()
			await(t, "the backlog", func() (string, bool) {
				n := h.handled.Load()
				return fmt.Sprint(n, " handled"), n > begun+20
			})
			for seq := uint64(1); seq <= 9; seq++ {
				if err := quiet.Publish("", seq, nil); err != nil {
					t.Fatal(err)
				}
				r.Await(t, "a message of the quiet stream", func(s transporttest.Seen) bool {
					return slices.Contains(s.Sequences(), seq)
				})
			}
			// Each quiet message waits for at most one turn, about 40 large messages. The limit is generous
			// because the machine may be busy.
			handled := h.handled.Load() - begun
			t.Logf("%d of %d large messages came before 9 of the quiet stream", handled, busy*batches)
			if handled > busy*batches/2 {
				t.Errorf("9 messages of the quiet stream waited for %d large ones", handled)
			}
		})
	}
}

// arrivalRecorder is a handler that reports the arrival time of each message, and then keeps the loop busy.
type arrivalRecorder struct {
	transport.NopHandler
	arrivals chan time.Time
	work     time.Duration
}

func (h arrivalRecorder) OnMessage([][]byte) {
	arrival := time.Now()
	h.arrivals <- arrival
	for time.Since(arrival) < h.work {
	}
}

// TestBusyLoopBatchesMessages checks that messages at a high rate do not wake a busy loop one by one, and that
// the first message after a pause is not delayed.
func TestBusyLoopBatchesMessages(t *testing.T) {
	const delay, messages = 5 * time.Millisecond, 10_000
	const interval = 100 * time.Microsecond
	const untilBusy = 6000 // messages after which the loop has measured its load, and uses the full delay
	n := newNetwork(t, zmq.Config{})
	l := startLoop(t, n)
	p := newPublisher(t, n, transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
	h := arrivalRecorder{arrivals: make(chan time.Time, 10*messages), work: interval * 7 / 10}
	subscribe(t, l, transport.SubscribeConfig{Endpoint: p.Endpoint()}, h)
	publish := func(seq uint64) {
		if err := p.Publish("", seq, nil); err != nil {
			t.Fatal(err)
		}
	}
	await(t, "the stream", func() (string, bool) {
		publish(0)
		return "nothing came", len(h.arrivals) > 0
	})
	pause := func() {
		time.Sleep(100 * time.Millisecond)
		for len(h.arrivals) > 0 {
			<-h.arrivals
		}
	}

	pause()
	var before uint64
	start, begin := time.Now(), time.Time{}
	for seq := range uint64(untilBusy + messages) {
		if seq == untilBusy {
			before, begin = l.Stats().Wakeups, time.Now()
		}
		publish(seq)
		time.Sleep(time.Until(start.Add(time.Duration(seq) * interval)))
	}
	await(t, "the messages", func() (string, bool) {
		return fmt.Sprint(len(h.arrivals), " came"), len(h.arrivals) == untilBusy+messages
	})
	took := time.Since(begin)
	if woke, most := l.Stats().Wakeups-before, uint64(took/delay+took/(10*delay)); woke > most {
		t.Errorf("the loop woke %d times in %v, want %d at most", woke, took, most)
	}

	least := time.Hour
	for seq := uint64(0); seq < 600 && least >= delay; seq++ { // a busy machine needs more attempts
		pause()
		begin := time.Now()
		publish(seq)
		least = min(least, (<-h.arrivals).Sub(begin))
	}
	if least >= delay {
		t.Errorf("a message after a pause waited for %v and more", least)
	}
}
