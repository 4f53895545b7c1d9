package client

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/router/internal/httpconn"
	"github.com/kvcluster/kvcluster/transport/rawconn"
)

// Limits of the idle connections to one node. A gateway queries once per concurrent request.
const (
	maxIdle     = 256
	idleTimeout = 90 * time.Second
)

// maxDirectResponse bounds the bytes of a response that direct reads.
const maxDirectResponse = 16 << 20

// direct sends packed queries to one node over plain HTTP/1.1, on the caller's goroutine. net/http passes each
// request through two further goroutines and copies its body twice, which doubles its CPU (BenchmarkDirect).
// Whatever is unusual is left to net/http, because a query may be repeated.
type direct struct {
	host, prefix string
	idle         httpconn.Pool[*directConn]
}

// directConn is a connection with a buffer for its requests.
type directConn struct {
	*httpconn.Conn
	out bytes.Buffer
}

// errIndirect means that a call must go through net/http.
var errIndirect = errors.New("not sent directly")

// newDirect returns nil for an address that needs TLS, a password or a proxy.
func newDirect(base string, proxy proxyFunc) *direct {
	u, err := url.Parse(base)
	plainHTTP := err == nil && u.Scheme == "http"
	if !plainHTTP || u.User != nil || u.Port() == "" {
		return nil
	}
	if proxy != nil {
		if via, err := proxy(&http.Request{URL: u}); via != nil || err != nil {
			return nil
		}
	}
	return &direct{host: u.Host, prefix: u.EscapedPath(), idle: httpconn.Pool[*directConn]{PerAddress: maxIdle, Timeout: idleTimeout}}
}

// newDialer returns a dialer that also resets the connections that it closes itself, when its deadline has passed.
// net/http needs none, because its dials outlast the request.
func newDialer(deadline time.Time) *net.Dialer {
	return &net.Dialer{Deadline: deadline, Timeout: 30 * time.Second, Control: rawconn.ResetOnClose}
}

func (d *direct) send(ctx context.Context, timeout time.Duration, r *call, header http.Header) (response, error) {
	deadline := time.Time{}
	if timeout > 0 {
		deadline = time.Now().Add(timeout)
	}
	c, ok := d.idle.Take(d.host)
	if !ok {
		conn, err := resettingOnClose(newDialer(deadline).DialContext)(ctx, "tcp", d.host)
		if err != nil {
			return response{}, err
		}
		c = &directConn{Conn: httpconn.New(conn.(*net.TCPConn))}
	}
	_ = c.SetDeadline(deadline) // a closed connection fails below
	c.Begin(ctx, maxDirectResponse)
	res, keepAlive, err := d.exchange(c, r, header)
	if c.End(keepAlive) {
		_ = c.SetDeadline(time.Time{})
		d.idle.Put(d.host, c)
	}
	if err != nil && ctx.Err() == nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		d.idle.Close() // the node may have closed them all
		err = errIndirect
	}
	return res, err
}

func (d *direct) exchange(c *directConn, r *call, header http.Header) (_ response, keepAlive bool, _ error) {
	c.out.Reset()
	length := strconv.Itoa(len(r.body) + len(r.prompt))
	for _, s := range [...]string{"POST ", d.prefix, r.path, " HTTP/1.1\r\nHost: ", d.host, "\r\nContent-Length: ", length, "\r\n"} {
		c.out.WriteString(s)
	}
	_ = header.Write(&c.out) // a Buffer does not fail; line breaks in values become spaces
	c.out.WriteString("\r\n")
	c.out.Write(r.body)
	if _, err := c.WritePair(c.out.Bytes(), r.prompt); err != nil {
		return response{}, false, err
	}
	resp, err := c.ReadResponse(nil)
	if err != nil {
		return response{}, false, err
	}
	body, err := io.ReadAll(resp.Body)
	unusual := resp.StatusCode < 200 || resp.StatusCode/100 == 3 || c.LimitReached()
	if err == nil && unusual {
		err = errIndirect
	}
	keepAlive = err == nil && !resp.Close
	return response{resp.StatusCode, resp.Header, body}, keepAlive, err
}
