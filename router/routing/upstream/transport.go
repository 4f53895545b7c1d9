package upstream

import (
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/internal/httpconn"
)

const (
	maxIdle     = 256 // connections to one engine
	dialTimeout = 2 * time.Second
	// idleTimeout is below the 5 s keep-alive of vLLM and SGLang, because a request that is sent while the engine
	// closes the connection could not be retried safely. The timeout also bounds how long dead connections stay in
	// the pool.
	idleTimeout = 3 * time.Second
	// deadAfter ends a connection whose peer acknowledges nothing. Without this limit, a request could wait on a
	// connection that a firewall has forgotten, while probes on other connections pass.
	deadAfter = 45 * time.Second
)

// Transport is a connection pool for engines.
type Transport struct {
	*http.Transport
	idle     httpconn.Pool[*httpconn.Conn]
	closures sync.Map // by address: the time.Time at which the server was last found to have closed an idle connection
}

// LastClosure returns when the server at an address was last found to have closed an idle connection, or the zero
// time. Engines keep idle connections open for longer than this pool does, so a closure is the first sign of a
// restart.
func (t *Transport) LastClosure(address string) time.Time {
	if t.idle.CloseIfBroken(address, func(c *httpconn.Conn) bool { return !isQuiet(c.TCPConn) }) {
		t.noteClosure(address)
	}
	stored, _ := t.closures.Load(address)
	at, _ := stored.(time.Time)
	return at
}

func (t *Transport) noteClosure(address string) {
	now := time.Now()
	t.closures.Store(address, now)
	time.AfterFunc(deadAfter, func() { t.closures.CompareAndDelete(address, now) }) // the address may never return
}

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	if isDirect(req) {
		return t.sendDirectly(req)
	}
	return t.Transport.RoundTrip(req)
}

// CloseIdleConnections closes the connections without a request.
func (t *Transport) CloseIdleConnections() {
	t.Transport.CloseIdleConnections()
	t.idle.Close()
}

// NewTransport returns an empty pool.
func NewTransport() *Transport {
	dialer := &net.Dialer{
		Timeout:         dialTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: deadAfter / 3, Interval: deadAfter / 9, Count: 6},
		Control:         limitRetransmission,
	}
	general := &http.Transport{
		DialContext:         dialer.DialContext,
		TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: maxIdle,
		IdleConnTimeout:     idleTimeout,
		DisableCompression:  true,
	}
	return &Transport{Transport: general, idle: httpconn.Pool[*httpconn.Conn]{PerAddress: maxIdle, Timeout: idleTimeout}}
}
