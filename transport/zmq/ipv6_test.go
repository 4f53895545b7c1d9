package zmq_test

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

func TestNameOfAnIPv6Engine(t *testing.T) {
	probe, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skipf("this machine has no IPv6 loopback: %v", err)
	}
	probe.Close()
	hosts := map[string][]netip.Addr{
		"only6": {netip.IPv6Loopback()},
		"dual":  {netip.IPv6Loopback(), netip.MustParseAddr("::ffff:127.0.0.77")}, // IPv4 is tried first, and refuses
	}
	n := newNetwork(t, zmq.Config{Resolve: func(_ context.Context, host string) ([]netip.Addr, error) { return hosts[host], nil }})
	l := startLoop(t, n)
	for host := range hosts {
		p := newPublisher(t, n, transport.PublisherConfig{Endpoint: "tcp://[::1]:*", ReplayEndpoint: "tcp://[::1]:*"})
		stream, replay := transporttest.NewRecorder(), transporttest.NewRecorder()
		subscribe(t, l, transport.SubscribeConfig{Endpoint: strings.Replace(p.Endpoint(), "[::1]", host, 1)}, stream)
		onLoop(l, func() {
			s, err := l.OpenReplay(strings.Replace(p.ReplayEndpoint(), "[::1]", host, 1), 0, replay)
			if err == nil {
				err = s.Request(0)
			}
			if err != nil {
				t.Error(err)
			}
		})
		replay.Await(t, "a replay from "+host, func(s transporttest.Seen) bool { return len(s.Messages) == 1 })
		stream.AwaitStream(t, p, "")
	}
}
