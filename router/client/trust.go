package client

import (
	"cmp"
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
	mu      sync.Mutex     // guards pool
	pool    *x509.CertPool // the latest result of roots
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
	pool := t.roots()
	if pool == t.pool {
		return
	}
	t.pool = pool
	old := t.current.Load()
	if !pool.Equal(old.TLSClientConfig.RootCAs) {
		next := old.Clone()
		next.TLSClientConfig.RootCAs = pool
		t.current.Store(next)
		old.CloseIdleConnections()
	}
}

// sharedRoots lets all transports of a client call Options.RootCAs, within its contract. The function returns the
// latest result that was not nil. It is nil if the option does not apply.
func sharedRoots(opts Options) func() *x509.CertPool {
	if opts.TLS == nil || opts.RootCAs == nil {
		return nil
	}
	var mu sync.Mutex
	var polled time.Time
	var pool *x509.CertPool
	return func() *x509.CertPool {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(polled) >= checkEvery {
			polled = time.Now()
			pool = cmp.Or(opts.RootCAs(), pool)
		}
		return pool
	}
}
