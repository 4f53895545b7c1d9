package proxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/transport/rawconn"
)

const headerTimeout = 10 * time.Second

// net/http sends these refusals itself, so they are only counted.
var (
	errHeadersTooLarge = &request.Error{Status: http.StatusRequestHeaderFieldsTooLarge, Code: "headers_too_large"}
	errSlowHeaders     = &request.Error{Status: http.StatusRequestTimeout, Code: "header_timeout"}
	errMalformed       = &request.Error{Status: http.StatusBadRequest, Code: "malformed_request"}
)

type meteredListener struct {
	net.Listener
	front *routing.Front
}

func (l meteredListener) Accept() (net.Conn, error) {
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &meteredConn{Conn: rawconn.Wrap(accepted), front: l.front, inHeaders: true}
	if secure, ok := accepted.(*tls.Conn); ok {
		return meteredTLSConn{c, secure}, nil
	}
	return c, nil
}

// meteredConn watches what happens on an HTTP/1 connection before a handler runs. It reserves
// memory for large headers as they arrive, and counts the requests that net/http refuses.
type meteredConn struct {
	net.Conn
	front *routing.Front

	mu        sync.Mutex
	inHeaders bool   // no handler has the current request yet
	received  int    // while inHeaders
	release   func() // nil without a reservation
	http2     bool   // its server bounds the headers of a connection to one block
}

// meteredTLSConn shows net/http that the connection has TLS.
type meteredTLSConn struct {
	*meteredConn
	tls *tls.Conn
}

func (c meteredTLSConn) ConnectionState() tls.ConnectionState { return c.tls.ConnectionState() }

func (c meteredTLSConn) HandshakeContext(ctx context.Context) error {
	return c.tls.HandshakeContext(ctx)
}

// meterOf returns the meteredConn behind a connection, or nil.
func meterOf(c net.Conn) *meteredConn {
	switch c := c.(type) {
	case *meteredConn:
		return c
	case meteredTLSConn:
		return c.meteredConn
	}
	return nil
}

// meterKey holds a request's *meteredConn in its context.
type meterKey struct{}

func withMeter(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, meterKey{}, meterOf(c))
}

func meterNextRequest(c net.Conn, state http.ConnState) {
	if m := meterOf(c); m != nil && state == http.StateIdle {
		m.setInHeaders(true)
	}
}

func (c *meteredConn) setInHeaders(in bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.release != nil {
		c.release()
	}
	c.inHeaders = in && !c.http2
	c.received = 0
	c.release = nil
}

func (c *meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	if c.inHeaders && c.received == 0 && bytes.HasPrefix(p[:n], []byte("PRI * ")) {
		c.http2 = true
		c.inHeaders = false
	}
	if !c.inHeaders {
		c.mu.Unlock()
		return n, err
	}
	c.received += n
	begun := c.received > 0
	large := c.received > routing.FreeHeaders && c.release == nil
	c.mu.Unlock()
	switch {
	case begun && errors.Is(err, os.ErrDeadlineExceeded):
		c.refused(errSlowHeaders)
	case large && !c.reserve():
		c.refused(routing.ErrHeaderMemory)
		return 0, errors.Join(net.ErrClosed, c.Close())
	}
	return n, err
}

func (c *meteredConn) reserve() bool {
	ctx, cancel := context.WithTimeout(context.Background(), headerTimeout)
	defer cancel()
	release, refusal := c.front.AwaitHeaders(ctx)
	if refusal != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inHeaders {
		c.release = release
	} else { // it was closed meanwhile
		release()
	}
	return true
}

func (c *meteredConn) Write(p []byte) (int, error) {
	switch {
	case bytes.HasPrefix(p, []byte("HTTP/1.1 431 ")):
		c.refused(errHeadersTooLarge)
	case bytes.HasPrefix(p, []byte("HTTP/1.1 4")), bytes.HasPrefix(p, []byte("HTTP/1.1 5")):
		c.refused(errMalformed)
	}
	return c.Conn.Write(p)
}

// refused counts a request once, unless it has reached a handler.
func (c *meteredConn) refused(e *request.Error) {
	c.mu.Lock()
	first := c.inHeaders
	c.inHeaders = false
	c.mu.Unlock()
	if first {
		c.front.RefusedHeaders(e, "client", c.RemoteAddr().String())
	}
}

// CloseWrite lets a client read a refusal although its request was not read to the end.
func (c *meteredConn) CloseWrite() error { return closeWrite(c.Conn) }

// closeWrite finds the method as net/http does, which exports neither an interface for it nor the type of an upgraded body.
func closeWrite(conn io.Closer) error {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

func (c *meteredConn) Close() error {
	c.setInHeaders(false)
	return c.Conn.Close()
}
