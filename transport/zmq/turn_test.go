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

// sleeper takes a while for each message without using a processor.
type sleeper struct{ handled *atomic.Int64 }

func (sleeper) OnConnect()    {}
func (sleeper) OnDisconnect() {}
func (s sleeper) OnMessage([][]byte) {
	time.Sleep(time.Millisecond)
	s.handled.Add(1)
}
func (s sleeper) OnReply(frames [][]byte) { s.OnMessage(frames) }

// TestLargeMessagesHoldNobodyUp: sockets with long backlogs of large messages, which take
// their handlers a while, let a message of another stream through after a few of them.
func TestLargeMessagesHoldNobodyUp(t *testing.T) {
	const busy, batches, size = 4, 1200, 16 << 10
	for name, fill := range map[string]func(t *testing.T, l transport.Loop, p transport.Publisher, h sleeper){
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
					s, err := l.OpenReplay(p.ReplayEndpoint(), h)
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
			h := sleeper{new(atomic.Int64)}
			fill(t, l, large, h)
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
			// Each waits for one turn at most, some 40 messages; the rest is its way through a
			// machine that may be busy.
			came := h.handled.Load() - begun
			t.Logf("%d of %d large messages came before 9 of the quiet stream", came, busy*batches)
			if came > busy*batches/2 {
				t.Errorf("9 messages of the quiet stream waited for %d large ones", came)
			}
		})
	}
}

// timed says when messages came.
type timed struct{ came chan time.Time }

func (timed) OnConnect()           {}
func (timed) OnDisconnect()        {}
func (h timed) OnMessage([][]byte) { h.came <- time.Now() }

// TestMessagesGather: messages at a high rate do not wake the loop one by one, and
// one after a pause does not wait.
func TestMessagesGather(t *testing.T) {
	const rest, messages = 5 * time.Millisecond, 10_000
	const untilBusy = 120 // messages after which the loop rests for the full time
	n := newNetwork(t, zmq.Config{})
	l := startLoop(t, n)
	p := newPublisher(t, n, transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
	h := timed{make(chan time.Time, 10*messages)}
	subscribe(t, l, transport.SubscribeConfig{Endpoint: p.Endpoint()}, h)
	publish := func(seq uint64) {
		if err := p.Publish("", seq, nil); err != nil {
			t.Fatal(err)
		}
	}
	await(t, "the stream", func() (string, bool) {
		publish(0)
		return "nothing came", len(h.came) > 0
	})
	pause := func() {
		time.Sleep(100 * time.Millisecond)
		for len(h.came) > 0 {
			<-h.came
		}
	}

	pause()
	before, begin := l.Stats().Wakeups, time.Now()
	for seq := range uint64(messages) {
		publish(seq)
		time.Sleep(time.Until(begin.Add(time.Duration(seq) * 100 * time.Microsecond)))
	}
	await(t, "the messages", func() (string, bool) { return fmt.Sprint(len(h.came), " came"), len(h.came) == messages })
	took := time.Since(begin)
	if woke, most := l.Stats().Wakeups-before, uint64(took/rest+took/(10*rest))+untilBusy; woke > most {
		t.Errorf("the loop woke %d times in %v, want %d at most", woke, took, most)
	}

	least := time.Hour
	for seq := uint64(0); seq < 600 && least >= rest; seq++ { // a busy machine needs more attempts
		pause()
		begin := time.Now()
		publish(seq)
		least = min(least, (<-h.came).Sub(begin))
	}
	if least >= rest {
		t.Errorf("a message after a pause waited for %v and more", least)
	}
}
