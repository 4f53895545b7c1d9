package zmq

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// A raw peer completes the handshake and stays silent for longer than the heartbeat timeout.
func TestHeartbeatOnlyForPeersThatHaveIt(t *testing.T) {
	for _, tc := range []struct {
		name, socketType string
		minor            byte
		pings, heartbeat bool
	}{
		{name: "3.0 publisher", socketType: "PUB"},
		{name: "3.0 replay endpoint", socketType: "ROUTER"},
		{name: "3.0 publisher that sends PING", socketType: "PUB", pings: true, heartbeat: true},
		{name: "3.1 publisher", socketType: "PUB", minor: 1, heartbeat: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
			must(err)
			defer listener.Close()
			must(listener.SetDeadline(time.Now().Add(time.Minute)))

			l, _, on := subscribed(t, Config{}, transporttest.NewRecorder())
			r, endpoint := transporttest.NewRecorder(), "tcp://"+listener.Addr().String()
			var d *dialer
			on(func() {
				var s interface{ Close() }
				if tc.socketType == "PUB" {
					s, err = l.Subscribe(transport.SubscribeConfig{Endpoint: endpoint}, r)
					d, _ = s.(*dialer)
				} else if s, err = l.OpenReplay(endpoint, 0, r); err == nil {
					d = s.(*replay).dialer
				}
			})
			must(err)
			peer, err := listener.Accept()
			must(err)
			defer peer.Close()
			must(peer.SetDeadline(time.Now().Add(time.Minute)))
			hello := framing.AppendHandshake(nil, tc.socketType, "")
			hello[11] = tc.minor
			if tc.pings {
				hello = append(hello, ping...)
			}
			_, err = peer.Write(hello)
			must(err)
			r.Await(t, "the handshake", func(s transporttest.Seen) bool { return s.Connects == 1 })

			var closed bool
			var keepAlive int
			on(func() {
				c := d.conn
				keepAlive, err = unix.GetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE)
				c.queued = false
				for i := 0; i < 100 && !c.closed; i++ {
					c.sweep()
				}
				closed = c.closed
				d.Close()
			})
			must(err)
			received, err := io.ReadAll(peer)
			must(err)
			if pinged := bytes.Contains(received, ping); pinged != tc.heartbeat || closed != tc.heartbeat {
				t.Errorf("pinged %t, timed out %t; want both %t", pinged, closed, tc.heartbeat)
			}
			if keepAlive == 0 {
				t.Error("TCP keepalive is off")
			}
		})
	}
}
