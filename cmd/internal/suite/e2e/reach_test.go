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

// reach is where a cluster can be reached while its nodes come and go: the nodes that may be
// asked, and one address for what is done once, such as a registration, which one of them
// answers. No node is taken out while it does.
type reach struct {
	url   string
	doing sync.RWMutex
	mu    struct {
		sync.Mutex
		urls []string
	}
}

func newReach(tb testing.TB, urls []string) *reach {
	r := &reach{}
	r.set(urls)
	s := httptest.NewServer(r)
	tb.Cleanup(s.Close)
	r.url = s.URL
	return r
}

func (r *reach) set(urls []string) {
	r.doing.Lock()
	defer r.doing.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.urls = slices.Sorted(slices.Values(urls))
}

// nodes are those that may be asked now.
func (r *reach) nodes() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.urls
}

// ServeHTTP implements http.Handler.
func (r *reach) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	r.doing.RLock()
	defer r.doing.RUnlock()
	to, err := url.Parse(r.nodes()[0])
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	p := httputil.ReverseProxy{Rewrite: func(x *httputil.ProxyRequest) { x.SetURL(to) }, ErrorLog: log.New(io.Discard, "", 0)}
	p.ServeHTTP(w, req)
}
