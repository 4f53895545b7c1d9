package upstream

import (
	"bufio"
	"context"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/transport/rawconn"
)

// net/http passes each request through two further goroutines, which costs more than the rest of a short exchange.
// A direct one runs on the caller's goroutine. It reads only after it has written, so it takes only bodies of which the
// sockets' buffers hold much, if the engine responds early. net/http still writes and parses the messages.

const (
	maxDirectBody      = 128 << 10
	maxResponseHeaders = 10 << 20 // as in net/http
)

var writers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, 64<<10) }}

type directConn struct {
	*rawconn.Conn
	limited io.LimitedReader
	in      *bufio.Reader
}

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
	body.keep = context.AfterFunc(ctx, func() { c.Close() })
	unsent := c.write(req) // the engine may have refused the request before its end
	res, err := c.readResponse(req, trace)
	if err != nil {
		body.Close()
		return nil, causeOf(ctx, err)
	}
	body.content = res.Body
	body.reusable = unsent == nil && !res.Close && !req.Close && res.StatusCode >= http.StatusOK
	res.Body = body
	return res, nil
}

func causeOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (t *Transport) connect(ctx context.Context, address string) (*directConn, error) {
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
	c := &directConn{Conn: rawconn.New(conn.(*net.TCPConn))}
	c.in = bufio.NewReader(&c.limited)
	return c, nil
}

func (c *directConn) write(req *http.Request) error {
	w := writers.Get().(*bufio.Writer)
	defer writers.Put(w)
	defer w.Reset(nil)
	// The wrappers hide the types for which the headers would be flushed alone, and the body copied once more.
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

// readResponse passes informational responses to the trace.
func (c *directConn) readResponse(req *http.Request, trace *httptrace.ClientTrace) (*http.Response, error) {
	c.limited = io.LimitedReader{R: c.Conn, N: maxResponseHeaders}
	for {
		res, err := http.ReadResponse(c.in, req)
		if err != nil || res.StatusCode/100 != 1 || res.StatusCode == http.StatusSwitchingProtocols {
			c.limited.N = math.MaxInt64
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
	conn      *directConn
	keep      func() bool // detaches the connection from ctx, unless that has ended
	content   io.Reader
	reusable  bool
	err       error // of the last read
	released  atomic.Bool
}

func (b *directBody) Read(p []byte) (n int, err error) {
	if b.err != nil {
		return 0, b.err
	}
	n, b.err = b.content.Read(p)
	if b.err == io.EOF {
		b.release(b.reusable && b.conn.in.Buffered() == 0)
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

func (b *directBody) release(reusable bool) {
	switch {
	case b.released.Swap(true):
	case b.keep() && reusable:
		b.transport.idle.Put(b.address, b.conn)
	default:
		b.conn.Close()
	}
}
