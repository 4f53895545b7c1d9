package connqueue

import (
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"
)

func listen(t *testing.T) *tcpPort {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	p, err := takeOver(l)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

// send returns both ends of a connection on which a request has been sent.
func send(t *testing.T, request string) (net.Conn, socket) {
	p := listen(t)
	conn, err := net.Dial("tcp", p.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	_, writeErr := io.WriteString(conn, request)
	accepted, err := p.Next(true)
	if err != nil || writeErr != nil {
		t.Fatal(err, writeErr)
	}
	return conn, accepted
}

func await(t *testing.T, what string, done func() bool) {
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still waiting for %s", what)
		}
	}
}

func TestHasLeftSeesPastAnUnreadRequest(t *testing.T) {
	for request, wantLeft := range map[string]bool{"POST /query HTTP/1.1": true, "\x16\x03": true, "": true, "POST /register HTTP/1.1": false} {
		conn, accepted := send(t, request)
		defer accepted.Close()
		a := arrival{socket: accepted}
		if a.hasLeft() {
			t.Error("a client that waits has left")
		}
		conn.Close()
		await(t, "the close", a.ClientHasClosed)
		if a.hasLeft() != wantLeft {
			t.Errorf("%q: want %t after the client has closed its connection", request, wantLeft)
		}
	}
}

func TestRefusalEndsWithoutAReset(t *testing.T) {
	conn, accepted := send(t, "POST /query HTTP/1.1\r\n\r\n"+strings.Repeat("1,", 2*headBytes))
	await(t, "the request", func() bool { return accepted.Peek() == unstatedQuery })
	accepted.Refuse([]byte("refusal"))
	if got, err := io.ReadAll(conn); string(got) != "refusal" || err != nil {
		t.Errorf("the client reads %q, %v", got, err)
	}
}

func TestOpenedConnectionHasItsWholeRequest(t *testing.T) {
	const request = "GET /ready HTTP/1.1\r\n\r\n"
	conn, accepted := send(t, request)
	await(t, "the request", func() bool { return accepted.Peek() == otherRequest })
	opened, err := accepted.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer opened.Close()
	conn.Close()
	if got, err := io.ReadAll(opened); string(got) != request || err != nil || opened.RemoteAddr().String() != conn.LocalAddr().String() {
		t.Errorf("the server reads %q from %v: %v", got, opened.RemoteAddr(), err)
	}
}

func TestCloseEndsTheWaitForAConnection(t *testing.T) {
	p := listen(t)
	if s, err := p.Next(false); s != nil || err != nil {
		t.Errorf("without a connection: %v, %v", s, err)
	}
	go p.Close()
	if _, err := p.Next(true); !errors.Is(err, net.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}

var heads = map[string]request{
	"":                                       nothingYet,
	"POST /qu":                               nothingYet,
	"\x16\x03\x01":                           encrypted,
	"GET /ready HTTP/1.1\r\n":                otherRequest,
	"POST /register HTTP/1.1\r\n":            otherRequest,
	"POST /query_by_hash HTTP/1.1\r\nHost: ": unstatedQuery,
	"POST /query HTTP/1.1\r\nx-kvcluster-timeout-ms: 250\r\n":     statedQuery,
	"POST /query HTTP/1.1\r\n\r\nX-Kvcluster-Timeout-Ms: 250\r\n": unstatedQuery,
}

func TestRequestOf(t *testing.T) {
	for head, want := range heads {
		if got := requestOf([]byte(head)); got != want {
			t.Errorf("%q: %d, want %d", head, got, want)
		}
	}
}

// Only a query may be refused unread.
func FuzzRequestOf(f *testing.F) {
	for head := range heads {
		f.Add(head)
	}
	f.Fuzz(func(t *testing.T, head string) {
		r := requestOf([]byte(head))
		if isQuery := r == statedQuery || r == unstatedQuery; isQuery != strings.HasPrefix(head, "POST /query") {
			t.Errorf("%q: %d", head, r)
		}
	})
}
