package client

import (
	"crypto/x509"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// trusting is a transport that follows Options.RootCAs.
type trusting struct {
	current atomic.Pointer[http.Transport]
	roots   func() *x509.CertPool
	mu      sync.Mutex // guards polled, and serializes calls of roots
	polled  time.Time
}

func newTrusting(first *http.Transport, roots func() *x509.CertPool) *trusting {
	t := &trusting{roots: roots}
	t.current.Store(first)
	return t
}

func (t *trusting) RoundTrip(r *http.Request) (*http.Response, error) {
	t.poll()
	return t.current.Load().RoundTrip(r)
}

func (t *trusting) CloseIdleConnections() { t.current.Load().CloseIdleConnections() }

func (t *trusting) poll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.polled) < checkEvery {
		return
	}
	t.polled = time.Now()
	old := t.current.Load()
	if pool := t.roots(); pool != nil && !pool.Equal(old.TLSClientConfig.RootCAs) {
		next := old.Clone()
		next.TLSClientConfig.RootCAs = pool
		t.current.Store(next)
		old.CloseIdleConnections()
	}
}
