package zmq_test

import (
	"errors"
	"syscall"
	"testing"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// A listener and one publisher use both stream sockets. A replay still opens, and a second publisher waits.
func TestReplayReserve(t *testing.T) {
	l := startLoop(t, newNetwork(t, zmq.Config{MaxSockets: 16, ReplaySockets: 14}))
	engines, address, r := newNetwork(t, zmq.Config{}), freePort(t), transporttest.NewRecorder()
	subscribe(t, l, transport.SubscribeConfig{Endpoint: address, Bind: true}, r)
	first := newPublisher(t, engines, transport.PublisherConfig{Endpoint: address, Connect: true, ReplayEndpoint: "tcp://127.0.0.1:0"})
	r.AwaitStream(t, first, "first")
	second := newPublisher(t, engines, transport.PublisherConfig{Endpoint: address, Connect: true})
	onLoop(l, func() {
		if _, err := l.Subscribe(transport.SubscribeConfig{Endpoint: address}, r); !errors.Is(err, syscall.EMFILE) {
			t.Errorf("a further subscription: %v", err)
		}
		replay, err := l.OpenReplay(first.ReplayEndpoint(), 0, transporttest.NewRecorder())
		if err != nil {
			t.Error(err)
			return
		}
		replay.Close()
	})
	r.AwaitStream(t, first, "first")
	if n := r.Seen().Connects; n != 1 {
		t.Errorf("%d publishers were accepted", n)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	r.AwaitStream(t, second, "second")
}
