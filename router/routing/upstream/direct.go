package upstream

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/router/internal/httpconn"
)

// Small POST requests use a connection directly, which saves CPU (package httpconn). net/http still formats and parses
// the messages. A direct exchange reads only after it has written, so an engine that responds early could block a
// large upload. Only bodies that mostly fit the sockets' buffers are therefore sent this way.

const (
	maxDirectBody      = 128 << 10
	maxResponseHeaders = 10 << 20 // as in net/http
)

var writers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, 64<<10) }}

func isDirect(req *http.Request) bool {
	plainPost := req.Method == http.MethodPost && req.URL.Scheme == "http" && req.URL.Port() != ""
	return seesClosure && plainPost && req.ContentLength > 0 && req.ContentLength <= maxDirectBody
}

func (t *Transport) sendDirectly(req *http.Request) (*http.Response, error) {
	ctx := req.Context()
	c, err := t.connect(ctx, req.URL.Host)
	if err != nil {
		req.Body.Close()
		return nil, err
	}
	trace := httptrace.ContextClientTrace(ctx)
	if trace != nil && trace.GotConn != nil {
		trace.GotConn(httptrace.GotConnInfo{Conn: c})
	}
	body := &directBody{ctx: ctx, transport: t, address: req.URL.Host, conn: c}
	c.Begin(ctx, maxResponseHeaders)
	unsent := writeRequest(c, req) // the engine may have refused the request before its end
	res, err := readResponse(c, req, trace)
	if err != nil {
		body.Close()
		return nil, causeOf(ctx, err)
	}
	body.content = res.Body
	body.keepAlive = unsent == nil && !res.Close && !req.Close && res.StatusCode >= http.StatusOK
	res.Body = body
	return res, nil
}

func causeOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (t *Transport) connect(ctx context.Context, address string) (*httpconn.Conn, error) {
	for ctx.Err() == nil {
		c, ok := t.idle.Take(address)
		if !ok {
			break
		}
		if isQuiet(c.TCPConn) {
			return c, nil
		}
		t.noteClosure(address)
		c.Close()
	}
	conn, err := t.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, causeOf(ctx, err)
	}
	return httpconn.New(conn.(*net.TCPConn)), nil
}

func writeRequest(c *httpconn.Conn, req *http.Request) error {
	w := writers.Get().(*bufio.Writer)
	defer writers.Put(w)
	defer w.Reset(nil)
	// The wrappers hide the writers' types. If net/http saw them, it would flush the headers on their own, and copy
	// the body once more.
	w.Reset(struct{ io.Writer }{c})
	err := req.Write(struct{ *bufio.Writer }{w})
	if err == nil {
		err = w.Flush()
	}
	if err != nil {
		_ = c.CloseWrite() // or the engine would wait for the rest; a broken connection fails the read
	}
	return err
}

// readResponse returns the final response, and passes informational ones to the trace.
func readResponse(c *httpconn.Conn, req *http.Request, trace *httptrace.ClientTrace) (*http.Response, error) {
	for {
		res, err := c.ReadResponse(req)
		if err != nil || res.StatusCode/100 != 1 || res.StatusCode == http.StatusSwitchingProtocols {
			c.LiftLimit()
			return res, err
		}
		if trace != nil && trace.Got1xxResponse != nil {
			if err := trace.Got1xxResponse(res.StatusCode, textproto.MIMEHeader(res.Header)); err != nil {
				return nil, err
			}
		}
	}
}

// directBody is the body of a response. It owns the connection until its end. Close may interrupt Read.
type directBody struct {
	ctx       context.Context
	transport *Transport
	address   string
	conn      *httpconn.Conn
	content   io.Reader
	keepAlive bool
	err       error // of the last read
	released  atomic.Bool
}

func (b *directBody) Read(p []byte) (n int, err error) {
	if b.err != nil {
		return 0, b.err
	}
	n, b.err = b.content.Read(p)
	if b.err == io.EOF {
		b.release(b.keepAlive)
	} else if b.err != nil {
		b.err = causeOf(b.ctx, b.err)
	}
	return n, b.err
}

// Close ends a response that was not read to its end by closing the connection, which cancels the engine's request.
func (b *directBody) Close() error {
	b.release(false)
	return nil
}

func (b *directBody) release(keepAlive bool) {
	if b.released.Swap(true) {
		return
	}
	if b.conn.End(keepAlive) {
		b.transport.idle.Put(b.address, b.conn)
	}
}
