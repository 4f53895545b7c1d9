package e2e

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"sync"
	"testing"
)

// frontend gives access to a cluster whose nodes come and go. It lists the nodes that may be queried, and
// proxies one-off requests, such as registrations, from a stable URL to one of them.
type frontend struct {
	url      string       // of the proxy; immutable
	inFlight sync.RWMutex // read-locked during a proxied request, so that set cannot remove its node
	mu       struct {
		sync.Mutex // guards urls
		urls       []string
	}
}

func newFrontend(tb testing.TB, urls []string) *frontend {
	r := &frontend{}
	r.set(urls)
	s := httptest.NewServer(r)
	tb.Cleanup(s.Close)
	r.url = s.URL
	return r
}

func (r *frontend) set(urls []string) {
	r.inFlight.Lock()
	defer r.inFlight.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.urls = slices.Sorted(slices.Values(urls))
}

// nodes returns the nodes that may currently be queried.
func (r *frontend) nodes() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.urls
}

// ServeHTTP implements http.Handler.
func (r *frontend) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	r.inFlight.RLock()
	defer r.inFlight.RUnlock()
	to, err := url.Parse(r.nodes()[0])
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	p := httputil.ReverseProxy{Rewrite: func(x *httputil.ProxyRequest) { x.SetURL(to) }, ErrorLog: log.New(io.Discard, "", 0)}
	p.ServeHTTP(w, req)
}
