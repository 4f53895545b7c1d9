// Package httpconn runs HTTP/1.1 exchanges on the caller's goroutine, and keeps the connections between them.
//
// net/http passes each request through two further goroutines, which costs more CPU than the rest of a short exchange.
// The index's client and the routers' transport to engines therefore use a connection directly: they take one from a
// Pool or dial it, call Begin, write the request, read the response, and call End. Each writes its own requests,
// because the client avoids a copy of the prompt, whereas the transport must send any http.Request.
package httpconn

import (
	"bufio"
	"context"
	"io"
	"math"
	"net"
	"net/http"

	"github.com/kvcluster/kvcluster/transport/rawconn"
)

// Conn is a connection that carries one exchange at a time.
type Conn struct {
	*rawconn.Conn
	limited io.LimitedReader
	in      *bufio.Reader
	detach  func() bool // from the context of Begin; false = that context has closed the connection
}

// New wraps a connection that was just dialed.
func New(conn *net.TCPConn) *Conn {
	c := &Conn{Conn: rawconn.New(conn)}
	c.in = bufio.NewReader(&c.limited)
	return c
}

// Begin starts an exchange. The end of ctx closes the connection, which interrupts any read or write. At most
// limit bytes of the response can be read.
func (c *Conn) Begin(ctx context.Context, limit int64) {
	c.limited = io.LimitedReader{R: c.Conn, N: limit}
	c.detach = context.AfterFunc(ctx, func() { c.Close() })
}

// ReadResponse reads the headers of the next response, which may be an informational one. The request may be nil.
func (c *Conn) ReadResponse(req *http.Request) (*http.Response, error) {
	return http.ReadResponse(c.in, req)
}

// LiftLimit allows the rest of the response any length.
func (c *Conn) LiftLimit() { c.limited.N = math.MaxInt64 }

// LimitReached reports whether the limit of Begin may have cut the response off.
func (c *Conn) LimitReached() bool { return c.limited.N == 0 }

// End finishes the exchange, and reports whether the connection can carry another. Otherwise End closes it.
//
// The caller sets keepAlive if it has sent the whole request and read the whole response, and neither asked for a
// close. Without keepAlive, End may be called while another goroutine reads the response.
func (c *Conn) End(keepAlive bool) (reusable bool) {
	reusable = c.detach() && keepAlive && c.in.Buffered() == 0
	if !reusable {
		c.Close()
	}
	return reusable
}
