package zmq_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// publisherHandshake performs the handshake of a PUB socket on c. It returns once the peer's READY arrives.
func publisherHandshake(t *testing.T, c net.Conn) {
	t.Helper()
	_ = c.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := c.Write(slices.Concat(greeting(), ready())); err != nil {
		t.Fatal(err)
	}
	for got, some := []byte(nil), make([]byte, 256); !bytes.Contains(got, []byte("READY")); {
		n, err := c.Read(some)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, some[:n]...)
	}
}

// sendEndlessMessage repeats part, a frame with the More flag, until a write fails. It returns the number of
// bytes sent and the error. It slows down once it has sent more than most bytes.
func sendEndlessMessage(c net.Conn, part []byte, most int) (sent int, err error) {
	some := bytes.Repeat(part, 1+(8<<10)/len(part))
	for {
		n, err := c.Write(some)
		sent += n
		if err != nil {
			return sent, err
		}
		if sent > most {
			time.Sleep(20 * time.Millisecond)
		}
	}
}

// TestEndlessMessage checks that a publisher that never ends its message is disconnected, and that other
// publishers on the same socket or loop lose no batch.
func TestEndlessMessage(t *testing.T) {
	large := binary.BigEndian.AppendUint64([]byte{3}, 100_000)
	large = append(large, make([]byte, 100_000)...)
	for name, c := range map[string]struct {
		bind bool
		part []byte
	}{
		"connecting, large parts": {false, large},
		"connecting, empty parts": {false, []byte{1, 0}},
		"bound, large parts":      {true, large},
		"bound, empty parts":      {true, []byte{1, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNetwork(t, zmq.Config{})
			l := startLoop(t, n)
			address := freePort(t)
			r, good := transporttest.NewRecorder(), transporttest.NewRecorder()
			var p transport.Publisher
			var conn net.Conn
			var err error
			if c.bind {
				subscribe(t, l, transport.SubscribeConfig{Endpoint: address, Bind: true, MaxMessage: 1 << 20}, r)
				p, good = newPublisher(t, n, transport.PublisherConfig{Endpoint: address, Connect: true}), r
				good.AwaitStream(t, p, "")
				conn, err = net.Dial("tcp", strings.TrimPrefix(address, "tcp://"))
			} else {
				var ln net.Listener
				if ln, err = net.Listen("tcp", strings.TrimPrefix(address, "tcp://")); err != nil {
					t.Fatal(err)
				}
				defer ln.Close()
				subscribe(t, l, transport.SubscribeConfig{Endpoint: address, MaxMessage: 1 << 20}, r)
				p = newPublisher(t, n, transport.PublisherConfig{Endpoint: "tcp://127.0.0.1:*"})
				subscribe(t, l, transport.SubscribeConfig{Endpoint: p.Endpoint()}, good)
				good.AwaitStream(t, p, "")
				conn, err = ln.Accept()
			}
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			publisherHandshake(t, conn)
			disconnected := make(chan struct{})
			go func() {
				defer close(disconnected)
				if sent, err := sendEndlessMessage(conn, c.part, 3<<20); errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("the connection was not cut after %d bytes", sent)
				}
			}()
			last := uint64(0)
			for running := true; running; {
				select {
				case <-disconnected:
					running = false
				case <-time.After(10 * time.Millisecond):
				}
				last++
				if err := p.Publish("", last, []byte("x")); err != nil {
					t.Fatal(err)
				}
			}
			r.Await(t, "the end of the connection", func(s transporttest.Seen) bool { return s.Disconnects == 1 })
			seen := good.Await(t, "the last batch", func(s transporttest.Seen) bool { return slices.Contains(s.Sequences(), last) })
			if got := seen.Sequences(); len(got) != int(last) {
				t.Errorf("%d of %d batches of the others came", len(got), last)
			}
		})
	}
}

// TestBacklogAndSlowMessageKeepConnection checks two cases that must not count as an endless message: input
// beyond MaxMessage that accumulates while the loop is blocked, and a large message that arrives slowly.
func TestBacklogAndSlowMessageKeepConnection(t *testing.T) {
	for _, bind := range []bool{false, true} {
		n := newNetwork(t, zmq.Config{})
		l := startLoop(t, n)
		r := transporttest.NewRecorder()
		address := freePort(t)
		p := newPublisher(t, n, transport.PublisherConfig{Endpoint: address, Connect: bind})
		subscribe(t, l, transport.SubscribeConfig{Endpoint: address, Bind: bind, MaxMessage: 1 << 20}, r)
		r.AwaitStream(t, p, "")
		const batches = 40
		free := make(chan struct{})
		l.Post(func() { <-free })
		for i := range uint64(batches) {
			if err := p.Publish("", i, make([]byte, 100_000)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(1100 * time.Millisecond) // keep the batches unread for longer than the sweep interval
		close(free)
		seen := r.Await(t, "all batches", func(s transporttest.Seen) bool { return len(s.Sequences()) == batches })
		if seen.Disconnects != 0 {
			t.Errorf("bound %v: the connection was cut", bind)
		}
	}
	n := newNetwork(t, zmq.Config{})
	l := startLoop(t, n)
	r := transporttest.NewRecorder()
	address := freePort(t)
	ln, err := net.Listen("tcp", strings.TrimPrefix(address, "tcp://"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	subscribe(t, l, transport.SubscribeConfig{Endpoint: address}, r)
	conn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	publisherHandshake(t, conn)
	const size = 30 << 20
	message := binary.BigEndian.AppendUint64([]byte{1, 0, 1, 8}, 7) // topic, sequence
	message = binary.BigEndian.AppendUint64(append(message, 2), size)
	message = append(message, make([]byte, size)...)
	for part := range slices.Chunk(message, size/25) { // takes more than two seconds
		if _, err := conn.Write(part); err != nil {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
	r.Await(t, "the large message", func(s transporttest.Seen) bool { return len(s.Messages) == 1 && len(s.Messages[0][2]) == size })
}
