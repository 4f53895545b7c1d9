package transporttest_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

const (
	live     = "tcp://engine:5557"
	replayAt = "tcp://engine:5558"
)

// fixture is one engine and one loop that is connected to it, in a synctest bubble.
type fixture struct {
	t      *testing.T
	net    *transporttest.Network
	engine transport.Publisher
	loop   transport.Loop
	stream *transporttest.Recorder
	replay *transporttest.Recorder
	dealer transport.ReplaySocket
	start  time.Time
}

// withFixture runs f once the subscription and the replay socket are connected.
func withFixture(t *testing.T, cfg transporttest.NetworkConfig, sub transport.SubscribeConfig, f func(*fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, net: transporttest.NewNetwork(cfg), stream: transporttest.NewRecorder(), replay: transporttest.NewRecorder()}
		w.newEngine()
		w.loop = runLoop(t, w.net)
		sub.Endpoint = live
		w.on(func() {
			var err error
			if _, err = w.loop.Subscribe(sub, w.stream); err != nil {
				t.Fatal(err)
			}
			if w.dealer, err = w.loop.OpenReplay(replayAt, 0, w.replay); err != nil {
				t.Fatal(err)
			}
		})
		synctest.Wait()
		w.start = time.Now()
		f(w)
	})
}

func runLoop(t *testing.T, n *transporttest.Network) transport.Loop {
	t.Helper()
	l, err := n.NewLoop("test")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- l.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return l
}

func (w *fixture) newEngine() {
	w.t.Helper()
	p, err := w.net.NewPublisher(transport.PublisherConfig{Endpoint: live, ReplayEndpoint: replayAt, HighWater: 10})
	if err != nil {
		w.t.Fatal(err)
	}
	w.engine = p
	w.t.Cleanup(func() { p.Close() })
}

func (w *fixture) on(fn func()) {
	done := make(chan struct{})
	if !w.loop.Post(func() { fn(); close(done) }) {
		w.t.Fatal("the loop has ended")
	}
	<-done
}

func (w *fixture) publish(from, to uint64) {
	w.t.Helper()
	for seq := from; seq <= to; seq++ {
		if err := w.engine.Publish("kv", seq, []byte("payload")); err != nil {
			w.t.Fatal(err)
		}
	}
}

func (w *fixture) request(start uint64) {
	w.t.Helper()
	w.on(func() {
		if err := w.dealer.Request(start); err != nil {
			w.t.Error(err)
		}
	})
}

// expect waits until the bubble is idle, and then checks the stream's sequences and connection counts.
func (w *fixture) expect(seqs []uint64, connects, disconnects int) {
	w.t.Helper()
	synctest.Wait()
	s := w.stream.Seen()
	if !slices.Equal(s.Sequences(), seqs) || s.Connects != connects || s.Disconnects != disconnects {
		w.t.Fatalf("after %v: sequences %v, %d connects, %d disconnects; want %v, %d, %d; log %q",
			time.Since(w.start), s.Sequences(), s.Connects, s.Disconnects, seqs, connects, disconnects, s.Log)
	}
}

// replies returns the sequences that the replay socket has received since the last call, and whether an end
// marker arrived. Each reply must have the given number of frames.
func (w *fixture) replies(frames int) (seqs []uint64, end bool) {
	w.t.Helper()
	synctest.Wait()
	for _, m := range w.replay.Seen().Messages {
		if len(m) != frames {
			w.t.Fatalf("reply of %d frames, want %d", len(m), frames)
		}
		if len(m[frames-1]) == 0 {
			end = true
			continue
		}
		seqs = append(seqs, binary.BigEndian.Uint64(m[frames-2]))
	}
	w.replay.Forget()
	return seqs, end
}

func span(from, to uint64) (out []uint64) {
	for i := from; i <= to; i++ {
		out = append(out, i)
	}
	return out
}

func TestDrop(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		w.net.SetDrop(live, transporttest.ToIndexer, func(frames [][]byte) bool {
			return binary.BigEndian.Uint64(frames[1])%3 == 0
		})
		w.publish(1, 7)
		w.expect([]uint64{1, 2, 4, 5, 7}, 1, 0)
		w.net.SetDrop(live, transporttest.ToIndexer, nil)
		w.publish(8, 9)
		w.expect([]uint64{1, 2, 4, 5, 7, 8, 9}, 1, 0)

		w.net.SetDrop(replayAt, transporttest.ToEngine, func(frames [][]byte) bool {
			return binary.BigEndian.Uint64(frames[1]) == 1
		})
		w.request(1) // lost
		if seqs, end := w.replies(2); len(seqs) > 0 || end {
			t.Errorf("a lost request was answered: %v", seqs)
		}
		w.request(8)
		if seqs, end := w.replies(2); !slices.Equal(seqs, []uint64{8, 9}) || !end {
			t.Errorf("got %v, end %v", seqs, end)
		}
	})
}

func TestDelay(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		w.net.SetDelay(live, transporttest.ToIndexer, time.Second)
		w.publish(1, 2)
		time.Sleep(500 * time.Millisecond)
		w.net.SetDelay(live, transporttest.ToIndexer, 0)
		w.publish(3, 3) // must not overtake the delayed batches
		time.Sleep(500*time.Millisecond - 1)
		w.expect(nil, 1, 0)
		time.Sleep(time.Nanosecond)
		w.expect(span(1, 3), 1, 0)

		w.net.SetDelay(replayAt, transporttest.ToEngine, 2*time.Second)
		w.net.SetDelay(replayAt, transporttest.ToIndexer, 3*time.Second)
		w.request(0)
		time.Sleep(5*time.Second - 1)
		if seqs, end := w.replies(2); len(seqs) > 0 || end {
			t.Errorf("an answer came too early: %v", seqs)
		}
		time.Sleep(time.Nanosecond)
		if seqs, end := w.replies(2); !slices.Equal(seqs, span(1, 3)) || !end {
			t.Errorf("got %v, end %v", seqs, end)
		}
	})
}

func TestDisconnect(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		w.publish(1, 2)
		w.expect(span(1, 2), 1, 0)
		w.net.SetDelay(live, transporttest.ToIndexer, time.Millisecond)
		w.publish(3, 3) // in flight, and lost with the connection
		w.net.Disconnect(live)
		w.expect(span(1, 2), 1, 1)
		w.publish(4, 4) // lost: no subscriber is connected
		time.Sleep(100*time.Millisecond - 1)
		w.expect(span(1, 2), 1, 1)
		time.Sleep(time.Nanosecond)
		w.expect(span(1, 2), 2, 1)
		w.publish(5, 5)
		time.Sleep(time.Millisecond)
		w.expect([]uint64{1, 2, 5}, 2, 1)
		if log := w.stream.Seen().Log; log[len(log)-1] != "kv:5:7" || log[len(log)-2] != "+" || log[len(log)-3] != "-" {
			t.Errorf("log %q", log)
		}
		// The engine's replay socket is unaffected.
		if s := w.replay.Seen(); s.Connects != 1 || s.Disconnects != 0 {
			t.Errorf("replay: %d connects, %d disconnects", s.Connects, s.Disconnects)
		}
	})
}

func TestCutAndHeal(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		w.net.Cut(live)
		w.expect(nil, 1, 1)
		w.publish(1, 1)
		time.Sleep(time.Hour)
		w.expect(nil, 1, 1)
		if n := w.net.Connections(live); n != 0 {
			t.Errorf("%d connections through a cut", n)
		}
		w.net.Heal(live)
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		w.publish(2, 2)
		w.expect([]uint64{2}, 2, 1)
		w.net.Heal(live) // Heal is idempotent
		time.Sleep(time.Second)
		w.expect([]uint64{2}, 2, 1)
	})
}

func TestFreeze(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		w.net.Freeze(live)
		w.publish(1, 3)
		time.Sleep(14 * time.Second)
		w.expect(nil, 1, 0)
		w.net.Heal(live)
		w.expect(span(1, 3), 1, 0)
		time.Sleep(time.Minute) // Heal has canceled the heartbeat timeout
		w.expect(span(1, 3), 1, 0)

		w.net.Freeze(live)
		w.publish(4, 4)
		time.Sleep(15*time.Second - 1)
		w.expect(span(1, 3), 1, 0)
		time.Sleep(time.Nanosecond)
		w.expect(span(1, 3), 1, 1)
		time.Sleep(time.Minute)
		w.publish(5, 5)
		w.expect(span(1, 3), 1, 1)
		w.net.Heal(live)
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		w.publish(6, 6)
		w.expect([]uint64{1, 2, 3, 6}, 2, 1)
	})
}

func TestReplayFaults(t *testing.T) {
	for name, c := range map[string]struct {
		fault  transporttest.ReplayFault
		frames int
		want   []uint64
		end    bool
	}{
		"healthy":           {transporttest.ReplayFault{}, 2, span(3, 20), true},
		"hangs":             {transporttest.ReplayFault{Hang: true}, 2, nil, false},
		"stops mid-way":     {transporttest.ReplayFault{StopAfter: 4}, 2, span(3, 6), false},
		"starts late":       {transporttest.ReplayFault{StartAt: 9}, 2, span(9, 20), true},
		"other shape":       {transporttest.ReplayFault{OtherShape: true}, 3, span(3, 20), true},
		"no end":            {transporttest.ReplayFault{NoEnd: true}, 2, span(3, 20), false},
		"drops above marks": {transporttest.ReplayFault{HighWater: 5}, 2, span(3, 7), false},
		"holes": {transporttest.ReplayFault{Skip: func(seq uint64) bool { return seq%2 == 0 }}, 2,
			[]uint64{3, 5, 7, 9, 11, 13, 15, 17, 19}, true},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
				for seq := uint64(1); seq <= 20; seq++ {
					if err := w.engine.Record("kv", seq, []byte("x")); err != nil {
						t.Fatal(err)
					}
				}
				w.net.SetReplayFault(replayAt, c.fault)
				// The replies are queued while the loop runs this function, so the high-water mark applies.
				w.on(func() {
					if err := w.dealer.Request(3); err != nil {
						t.Error(err)
					}
				})
				seqs, end := w.replies(c.frames)
				if !slices.Equal(seqs, c.want) || end != c.end {
					t.Errorf("got %v and end %v, want %v and %v", seqs, end, c.want, c.end)
				}
				w.net.SetReplayFault(replayAt, transporttest.ReplayFault{})
				w.request(19)
				if seqs, end := w.replies(2); !slices.Equal(seqs, span(19, 20)) || !end {
					t.Errorf("after the fault: %v, end %v", seqs, end)
				}
			})
		})
	}
}

// TestHighWater checks that a blocked receiver keeps the messages that fit within both high-water marks,
// loses the following ones, and then continues with new messages.
func TestHighWater(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{HighWater: 15}, func(w *fixture) {
		hold, held := make(chan struct{}), make(chan struct{})
		w.loop.Post(func() { close(held); <-hold })
		<-held
		w.publish(1, 100) // the high-water marks are 15 and 10
		close(hold)
		w.expect(span(1, 25), 1, 0)
		w.publish(101, 101)
		w.expect(append(span(1, 25), 101), 1, 0)
	})
}

func TestSubscribeDelay(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{SubscribeDelay: time.Millisecond}, transport.SubscribeConfig{}, func(w *fixture) {
		w.publish(1, 1)
		w.expect(nil, 1, 0)
		time.Sleep(time.Millisecond)
		w.publish(2, 2)
		w.expect([]uint64{2}, 1, 0)
	})
}

// frameRetainer is a faulty handler that retains a frame after OnMessage returns.
type frameRetainer struct {
	transport.NopHandler
	kept []byte
}

func (k *frameRetainer) OnMessage(frames [][]byte) { k.kept = frames[2] }

func TestFramesArePoisonedAfterHandler(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		k := &frameRetainer{}
		w.on(func() {
			if _, err := w.loop.Subscribe(transport.SubscribeConfig{Endpoint: live}, k); err != nil {
				t.Error(err)
			}
		})
		payload := []byte("payload")
		if err := w.engine.Publish("", 1, payload); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if bytes.Equal(k.kept, payload) || len(k.kept) != len(payload) {
			t.Errorf("a kept frame still reads %q", k.kept)
		}
		if string(payload) != "payload" {
			t.Errorf("the sender's payload reads %q", payload)
		}
		w.expect([]uint64{1}, 1, 0) // the other receiver's copy is intact
	})
}

// TestGracefulCloseDeliversInFlightMessages checks the order of events when a publisher restarts: its
// messages in flight, the disconnection, the new connection, and then the new publisher's messages.
func TestGracefulCloseDeliversInFlightMessages(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		w.net.SetDelay(live, transporttest.ToIndexer, time.Second)
		w.publish(1, 3)
		if err := w.engine.Close(); err != nil {
			t.Fatal(err)
		}
		w.newEngine()
		w.publish(4, 4) // lost: the subscriber has not reconnected yet
		time.Sleep(time.Second)
		w.expect(span(1, 3), 1, 1)
		time.Sleep(100 * time.Millisecond)
		w.expect(span(1, 3), 2, 1)
		w.publish(5, 5)
		time.Sleep(time.Second)
		w.expect([]uint64{1, 2, 3, 5}, 2, 1)
		want := []string{"+", "kv:1:7", "kv:2:7", "kv:3:7", "-", "+", "kv:5:7"}
		if log := w.stream.Seen().Log; !slices.Equal(log, want) {
			t.Errorf("log %q, want %q", log, want)
		}
	})
}

func TestMismatchedSocketsDoNotConnect(t *testing.T) {
	withFixture(t, transporttest.NetworkConfig{}, transport.SubscribeConfig{}, func(w *fixture) {
		r := transporttest.NewRecorder()
		w.on(func() {
			if _, err := w.loop.Subscribe(transport.SubscribeConfig{Endpoint: replayAt}, r); err != nil {
				t.Error(err)
			}
			if _, err := w.loop.OpenReplay(live, 0, r); err != nil {
				t.Error(err)
			}
		})
		other := transporttest.NewNetwork(transporttest.NetworkConfig{})
		l := runLoop(w.t, other)
		done := make(chan error, 1)
		l.Post(func() {
			_, err := l.Subscribe(transport.SubscribeConfig{Endpoint: live}, r)
			done <- err
		})
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		w.publish(1, 1)
		synctest.Wait()
		if s := r.Seen(); s.Connects != 0 || len(s.Messages) != 0 {
			t.Errorf("connected: %+v", s)
		}
	})
}

// TestReconnectStorm repeatedly breaks the connections of many subscriptions to a busy publisher. Messages
// must arrive in order, and all subscriptions must be connected at the end.
func TestReconnectStorm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := transporttest.NewNetwork(transporttest.NetworkConfig{})
		p, err := n.NewPublisher(transport.PublisherConfig{Endpoint: live})
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		var rs []*transporttest.Recorder
		for range 4 {
			l := runLoop(t, n)
			for range 10 {
				r := transporttest.NewRecorder()
				rs = append(rs, r)
				l.Post(func() {
					if _, err := l.Subscribe(transport.SubscribeConfig{Endpoint: live}, r); err != nil {
						t.Error(err)
					}
				})
			}
		}
		synctest.Wait()
		for seq := uint64(1); seq <= 1000; seq++ {
			if seq%100 == 0 {
				n.Disconnect(live)
			}
			if err := p.Publish("", seq, nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(time.Second)
		if err := p.Publish("", 1001, nil); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		for i, r := range rs {
			s := r.Seen()
			seqs := s.Sequences()
			if !slices.IsSorted(seqs) || len(seqs) == 0 || seqs[len(seqs)-1] != 1001 {
				t.Errorf("socket %d: %v", i, seqs)
			}
			if s.Connects != 11 || s.Disconnects != 10 {
				t.Errorf("socket %d: %d connects, %d disconnects", i, s.Connects, s.Disconnects)
			}
			if len(seqs) < 700 || len(seqs) > 900 {
				t.Errorf("socket %d got %d of 1001 messages; each of 10 breaks costs 20", i, len(seqs))
			}
		}
	})
}
