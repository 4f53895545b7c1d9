package upstream

import (
	"net"
	"net/http"
	"time"
)

const (
	dialTimeout = 2 * time.Second
	// idleTimeout is below the 5 s keep-alive of vLLM and SGLang. A request sent while the engine closes the
	// connection could not be retried safely. It also bounds the lifetime of a pool whose connections are dead.
	idleTimeout = 3 * time.Second
	// deadAfter ends a connection whose peer acknowledges nothing. Probes use other connections, so they pass while a
	// request waits on one that a firewall has forgotten.
	deadAfter = 45 * time.Second
)

// NewTransport returns a connection pool for engines.
func NewTransport() *http.Transport {
	dialer := &net.Dialer{
		Timeout:         dialTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: deadAfter / 3, Interval: deadAfter / 9, Count: 6},
		Control:         limitRetransmission,
	}
	return &http.Transport{
		DialContext:         dialer.DialContext,
		TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     idleTimeout,
		DisableCompression:  true,
	}
}
