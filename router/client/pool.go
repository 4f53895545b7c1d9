package client

import (
	"context"
	"crypto/x509"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"
)

// A silent HTTP/2 connection is pinged after pingAfter, and closed after pingTimeout more. That ends the calls that
// have no timeout.
const (
	pingAfter   = 10 * time.Second
	pingTimeout = 5 * time.Second
)

// pool holds the connections to one address. A firewall, gateway or sidecar loses all of them at once, so when one
// fails, the others are dropped too. Otherwise each would cost a request before it is found dead.
type pool struct {
	direct *direct               // nil = only through net/http
	custom http.RoundTripper     // Options.Transport, which replaces the rest
	roots  func() *x509.CertPool // see sharedRoots; may be nil

	queries window

	mu        sync.Mutex
	transport *http.Transport
	trusted   *x509.CertPool // the latest result of roots
	lastReset time.Time
}

func newPool(base string, opts Options, proxy proxyFunc) *pool {
	if opts.Transport != nil {
		return &pool{custom: opts.Transport}
	}
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.Proxy = proxy
	if t.DialContext != nil {
		t.DialContext = resettingOnClose(t.DialContext)
	}
	t.MaxIdleConnsPerHost = maxIdle
	t.MaxIdleConns = 0
	t.WriteBufferSize = 32 << 10 // most queries then take one system call
	t.HTTP2 = &http.HTTP2Config{SendPingTimeout: pingAfter, PingTimeout: pingTimeout}
	if opts.TLS != nil {
		t.TLSClientConfig = opts.TLS.Clone()
	}
	return &pool{direct: newDirect(base, proxy), roots: opts.RootCAs, transport: t}
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// resettingOnClose makes connections free their ports at once. A normal close keeps the port for a minute, so the
// timeouts of one surge could use up all ports.
func resettingOnClose(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0) // the connection works without it
		}
		return conn, err
	}
}

// RoundTrip implements http.RoundTripper.
func (p *pool) RoundTrip(r *http.Request) (*http.Response, error) {
	if p.custom != nil {
		return p.custom.RoundTrip(r)
	}
	return p.current().RoundTrip(r)
}

// current returns a transport that trusts the current roots.
func (p *pool) current() *http.Transport {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.roots == nil {
		return p.transport
	}
	if roots := p.roots(); roots != p.trusted {
		p.trusted = roots
		if !roots.Equal(p.transport.TLSClientConfig.RootCAs) {
			p.replaceTransport()
			p.transport.TLSClientConfig.RootCAs = roots
		}
	}
	return p.transport
}

// replaceTransport lets running requests finish. Closing the idle connections would not be enough, because an HTTP/2
// connection may never be idle. The caller holds mu.
func (p *pool) replaceTransport() {
	old := p.transport
	p.transport = old.Clone()
	go old.CloseIdleConnections() // closing a TLS connection writes to it, which may block
}

// failed takes the context of a request that got no complete response, or whose token the node does not know.
func (p *pool) failed(ctx context.Context) {
	canceledByCaller := errors.Is(ctx.Err(), context.Canceled) && context.Cause(ctx) != errFrozen
	if canceledByCaller || p.custom != nil {
		return
	}
	if p.queries.refusing() { // the node responds, and new connections would add to its overload
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// Concurrent failures count once, and a handshake that takes longer than the timeout can finish.
	if time.Since(p.lastReset) < checkEvery {
		return
	}
	p.lastReset = time.Now()
	p.replaceTransport()
	if p.direct != nil {
		p.direct.idle.Close()
	}
}

func (p *pool) closeIdle() {
	if p.custom != nil {
		(&http.Client{Transport: p.custom}).CloseIdleConnections()
		return
	}
	p.mu.Lock()
	transport := p.transport
	p.mu.Unlock()
	transport.CloseIdleConnections()
	if p.direct != nil {
		p.direct.idle.Close()
	}
}
