package zmq_test

import (
	"net"
	"net/netip"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
	"github.com/kvcluster/kvcluster/transport/transporttest"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

func TestABoundSocketNamesThePeerOfEachEvent(t *testing.T) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	free.Close()
	var mu sync.Mutex
	var named []netip.AddrPort
	onPeer := func(peer netip.AddrPort) {
		mu.Lock()
		defer mu.Unlock()
		named = append(named, peer)
	}
	r := transporttest.NewRecorder()
	subscribe(t, startLoop(t, newNetwork(t, zmq.Config{})), transport.SubscribeConfig{Endpoint: "tcp://" + free.Addr().String(), Bind: true, OnPeer: onPeer}, r)
	events := 0
	expect := func(what string, from net.Conn) {
		t.Helper()
		events++
		r.Await(t, what, func(s transporttest.Seen) bool { return s.Connects+len(s.Messages)+s.Disconnects == events })
		mu.Lock()
		defer mu.Unlock()
		if len(named) != events || named[events-1].String() != from.LocalAddr().String() {
			t.Fatalf("%s from %s: peers %v", what, from.LocalAddr(), named)
		}
	}
	var publishers []net.Conn
	for _, host := range []string{"127.0.0.2", "127.0.0.3"} {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(host)}}).Dial("tcp", free.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		_, _ = conn.Write(framing.AppendHandshake(nil, "PUB", "")) // a failure shows below
		expect("a connection", conn)
		publishers = append(publishers, conn)
	}
	for _, conn := range publishers {
		_, _ = conn.Write(framing.AppendFrame(nil, 0, []byte("topic")))
		expect("a message", conn)
	}
	for _, conn := range publishers {
		conn.Close()
		expect("a disconnection", conn)
	}
}
