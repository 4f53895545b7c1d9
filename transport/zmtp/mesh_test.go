package zmtp

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func freePort(t testing.TB) string {
	at, err := rig.FreeAddresses(1)
	if err != nil {
		t.Fatal(err)
	}
	return scheme + at[0]
}

func TestMeshContract(t *testing.T) {
	transporttest.RunMesh(t, transporttest.MeshHarness{
		New:          func(testing.TB) transport.MeshNetwork { return Network{} },
		Fixed:        freePort,
		BadEndpoints: []string{"", "tcp://", "127.0.0.1:1", "udp://127.0.0.1:1", "tcp://127.0.0.1:65536"},
		Run:          func(t *testing.T, name string, f func(t *testing.T)) { t.Run(name, f) },
	})
}

// TestForeignClientIsIgnored checks that no message from a client that violates the protocol is delivered,
// and that a valid peer is unaffected.
func TestForeignClientIsIgnored(t *testing.T) {
	got := make(chan string, 100)
	a, err := Network{}.NewMesh(transport.MeshConfig{Name: "a", Bind: "tcp://127.0.0.1:*", MaxMessage: 100, Handler: func(from string, message []byte) {
		got <- from + ":" + string(message)
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	const message = "\x00\x03one"
	as := func(socketType, name string) string { return string(framing.AppendHandshake(nil, socketType, name)) }
	bad := as(dealer, "bad")
	for _, input := range []string{
		"", "GET / HTTP/1.1\r\n\r\n", bad[:framing.SignatureSize], bad[:framing.GreetingSize] + message,
		as(dealer, "") + message, as(dealer, "b l") + message, as("PUB", "engine") + message,
		strings.Replace(bad, "NULL"+"\x00", "PLAIN", 1) + message, strings.Replace(bad, "\x7f\x03", "\x7f\x01", 1) + message,
		strings.Replace(bad, "\x03bad", "\x04bad", 1) + message,
		bad + "\x01\x04part" + message, bad + "\x02" + strings.Repeat("\xff", 8) + message, bad + "\x00\x65" + strings.Repeat("x", 101),
		as(dealer, "good") + "\x04\x07\x04PING\x00\x00" + message,
	} {
		c, err := net.Dial("tcp", a.Endpoint()[len(scheme):])
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		fmt.Fprint(c, input)
	}
	expect(t, got, "good:one")
	time.Sleep(50 * time.Millisecond)
	if len(got) > 0 {
		t.Errorf("a stranger was heard: %q", <-got)
	}
}

// TestAnnouncedLength checks that readLong allocates for the bytes received, not for the announced size.
func TestAnnouncedLength(t *testing.T) {
	const size = 64 << 20
	allocated := func(f func()) uint64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if n := allocated(func() {
		if b, err := readLong(strings.NewReader("little"), size); err == nil {
			t.Errorf("%d bytes of a message that was cut off", len(b))
		}
	}); n > 4<<20 {
		t.Errorf("6 bytes of a long message took %d", n)
	}
	for _, n := range []int{1, maxPrealloc - 1, maxPrealloc, maxPrealloc + 1, 4 * maxPrealloc, 4*maxPrealloc + 1, 17_000_000} {
		sent := make([]byte, n+1)
		for i := range sent {
			sent[i] = byte(i * i >> 8)
		}
		r := bytes.NewReader(sent)
		if got, err := readLong(r, n); err != nil || !bytes.Equal(got, sent[:n]) || r.Len() != 1 {
			t.Errorf("a message of %d bytes came as %d, %d are left: %v", n, len(got), r.Len(), err)
		}
	}
}

// TestReusedAddressGetsNoMessages checks that no message goes to another node at the intended peer's address.
func TestReusedAddressGetsNoMessages(t *testing.T) {
	a, _ := listen(t, "a")
	b, got := listen(t, "b")
	for _, name := range []string{"before", "b"} {
		if err := a.SetPeer(name, b.Endpoint()); err != nil {
			t.Fatal(err)
		}
	}
	send(t, a, "b", "meant")
	for range 100 {
		if a.Send("before", []byte("astray")) {
			t.Fatal("a message went to another node")
		}
		time.Sleep(time.Millisecond)
	}
	expect(t, got, "a:meant")
}

// FuzzRead checks that an accepted handshake has a valid node name, and that every accepted frame survives a
// round trip within the size limit.
func FuzzRead(f *testing.F) {
	const limit = 1000
	f.Add(append(framing.AppendHandshake(nil, dealer, "a"), "\x00\x03one"...))
	f.Add(append(framing.AppendHead(framing.AppendHandshake(nil, dealer, "b"), 0, 300), make([]byte, 300)...))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := bufio.NewReaderSize(bytes.NewReader(data), 64)
		if name, err := readHandshake(r, dealer); err == nil && transport.CheckNodeName(name) != nil {
			t.Fatalf("name %q", name)
		}
		for {
			_, body, err := readFrame(r, limit)
			if err != nil {
				return
			}
			written := append(framing.AppendHead(nil, 0, len(body)), body...)
			if _, again, err := readFrame(bufio.NewReader(bytes.NewReader(written)), limit); err != nil || !bytes.Equal(again, body) {
				t.Fatalf("%x came back as %x: %v", body, again, err)
			}
		}
	})
}

// waitTimeout is how long a test waits for an expected event.
const waitTimeout = 20 * time.Second

// listen returns a mesh and a channel with its incoming messages, formatted as "sender:message".
func listen(t *testing.T, name string) (transport.Mesh, <-chan string) {
	got := make(chan string, 100)
	m, err := Network{}.NewMesh(transport.MeshConfig{Name: name, Bind: "tcp://127.0.0.1:*", Handler: func(from string, message []byte) {
		got <- from + ":" + string(message)
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m, got
}

// send sends as soon as there is a connection.
func send(t *testing.T, m transport.Mesh, to, message string) {
	t.Helper()
	for until := time.Now().Add(waitTimeout); !m.Send(to, []byte(message)); time.Sleep(time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("no connection to %s", to)
		}
	}
}

func expect(t *testing.T, got <-chan string, want string) {
	t.Helper()
	select {
	case g := <-got:
		if g != want {
			t.Errorf("got %.40q (%d bytes), want %.40q (%d)", g, len(g), want, len(want))
		}
	case <-time.After(waitTimeout):
		t.Fatalf("%.40q did not come", want)
	}
}

// TestManyParts checks that a message arrives whole, even with empty parts or more parts than one writev
// call accepts.
func TestManyParts(t *testing.T) {
	a, _ := listen(t, "a")
	b, got := listen(t, "b")
	if err := a.SetPeer("b", b.Endpoint()); err != nil {
		t.Fatal(err)
	}
	send(t, a, "b", "first")
	expect(t, got, "a:first")
	for _, n := range []int{0, maxVectors - 1, maxVectors, 3 * maxVectors} {
		parts := make([][]byte, n)
		for i := range parts {
			parts[i] = []byte(text(i % 5))
		}
		a.Send("b", parts...)
		expect(t, got, "a:"+string(bytes.Join(parts, nil)))
	}
}

// TestSilentListener checks that the dialer abandons a connection on which no handshake arrives, and then
// reaches the next listener at that address.
func TestSilentListener(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a, _ := listen(t, "a")
	if err := a.SetPeer("b", scheme+l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	l.(*net.TCPListener).SetDeadline(time.Now().Add(waitTimeout))
	for _, reply := range [][]byte{nil, framing.AppendHandshake(nil, router, "b")} {
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.Write(reply)
	}
	send(t, a, "b", "reached")
}

// A connection from a peer ends the delay before the next dial.
func TestDialsAPeerThatConnects(t *testing.T) {
	listen := func(name string) *mesh {
		m, err := Network{}.NewMesh(transport.MeshConfig{Name: name, Bind: "tcp://127.0.0.1:*", Handler: func(string, []byte) {}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close() })
		return m.(*mesh)
	}
	a, b := listen("a"), listen("b")
	// The dialer is not running, so the signal stays in the channel.
	p := &peer{mesh: a, name: "b", peerConnected: make(chan struct{}, 1)}
	p.ctx, p.cancel = context.WithCancel(a.ctx)
	defer p.cancel()
	a.peers.Store(&map[string]*peer{"b": p})
	if err := b.SetPeer("a", a.Endpoint()); err != nil {
		t.Fatal(err)
	}
	select {
	case <-p.peerConnected:
	case <-time.After(time.Minute):
		t.Fatal("the dialer is not told")
	}
	// An hour's delay ends with that signal.
	p.peerConnected <- struct{}{}
	if !p.delay(time.Hour) {
		t.Error("the peer is given up")
	}
}
