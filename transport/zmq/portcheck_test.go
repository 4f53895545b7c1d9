package zmq_test

import (
	"net"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// TestPortCheck checks that a TCP connection without a handshake counts neither as connect nor as disconnect.
func TestPortCheck(t *testing.T) {
	n := newNetwork(t, zmq.Config{})
	address := freePort(t)
	l := startLoop(t, n)
	r := transporttest.NewRecorder()
	subscribe(t, l, transport.SubscribeConfig{Endpoint: address, Bind: true, MaxMessage: 1 << 20}, r)
	p := newPublisher(t, n, transport.PublisherConfig{Endpoint: address, Connect: true})
	r.AwaitStream(t, p, "good")
	for range 3 {
		c, err := net.Dial("tcp", strings.TrimPrefix(address, "tcp://"))
		if err != nil {
			t.Fatal(err)
		}
		c.Close()
	}
	time.Sleep(300 * time.Millisecond)
	s := l.Stats()
	if s.Connects != 1 || s.Disconnects != 0 {
		t.Errorf("connects %d, disconnects %d, want 1 and 0", s.Connects, s.Disconnects)
	}
}
