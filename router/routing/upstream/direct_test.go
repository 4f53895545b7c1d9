package upstream

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

// scriptedEngine answers each request with its body, and closes the connection after one that ends with a dot.
type scriptedEngine struct {
	*testing.T
	transport *Transport
	url       string
	accepted  atomic.Int32
	closed    chan struct{}
}

func newScriptedEngine(t *testing.T) *scriptedEngine {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e := &scriptedEngine{T: t, transport: NewTransport(), url: "http://" + l.Addr().String(), closed: make(chan struct{}, 16)}
	t.Cleanup(func() { l.Close(); e.transport.CloseIdleConnections() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			e.accepted.Add(1)
			go e.serve(conn)
		}
	}()
	return e
}

func (e *scriptedEngine) serve(conn net.Conn) {
	defer func() { conn.Close(); e.closed <- struct{}{} }()
	in := bufio.NewReader(conn)
	for req, err := http.ReadRequest(in); err == nil; req, err = http.ReadRequest(in) {
		script, _ := io.ReadAll(req.Body) // the response would be wrong
		response, last := strings.CutSuffix(string(script), ".")
		if _, err := io.WriteString(conn, response); err != nil || last {
			return
		}
	}
}

func (e *scriptedEngine) post(ctx context.Context, script string) *http.Response {
	e.Helper()
	req, _ := http.NewRequestWithContext(ctx, http.MethodPost, e.url, strings.NewReader(script)) // the URL is valid
	res, err := e.transport.RoundTrip(req)
	if err != nil {
		e.Fatal(err)
	}
	return res
}

const (
	wholeResponse = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
	begunResponse = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n"
)

func TestAConnectionIsReusedOnlyAfterACleanResponse(t *testing.T) {
	for script, connections := range map[string]int32{
		wholeResponse:               1,
		begunResponse + "0\r\n\r\n": 1,
		"HTTP/1.1 103 Early Hints\r\n\r\n" + wholeResponse: 1,
		wholeResponse + ".":          2,
		wholeResponse + "surplus":    2,
		"HTTP/1.0 200 OK\r\n\r\nok.": 2,
	} {
		e := newScriptedEngine(t)
		for range 2 {
			res := e.post(t.Context(), script)
			if text, err := io.ReadAll(res.Body); string(text) != "ok" || err != nil || res.Body.Close() != nil {
				t.Errorf("%q: read %q, %v", script, text, err)
			}
			if connections > 1 {
				<-e.closed
			}
		}
		if n := e.accepted.Load(); n != connections {
			t.Errorf("%q: %d connections", script, n)
		}
	}
}

func TestAnUnfinishedResponseEndsWithItsConnection(t *testing.T) {
	e := newScriptedEngine(t)
	if _, err := io.ReadAll(e.post(t.Context(), begunResponse+".").Body); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a cut response ends with %v", err)
	}
	<-e.closed

	e.post(t.Context(), begunResponse).Body.Close()
	<-e.closed

	ctx, cancel := context.WithCancelCause(t.Context())
	res := e.post(ctx, begunResponse)
	cause := errors.New("the client has left")
	cancel(cause)
	if _, err := io.ReadAll(res.Body); !errors.Is(err, cause) {
		t.Errorf("a canceled response ends with %v", err)
	}
	<-e.closed
}
