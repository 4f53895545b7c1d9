// Package routingtest provides a fake index and fake engines for tests of the front ends.
package routingtest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Timeout is long enough that a busy machine does not reach it.
const Timeout = time.Minute

// SidecarHeaders are those that the sidecar of llm-d-router 1.1 and SGLang 1.0.1 read a peer or its rank from.
var SidecarHeaders = []string{
	"x-llm-d-prefiller-host-port", "x-prefiller-host-port", "x-llm-d-encoder-hosts-ports", "x-encoder-hosts-ports",
	"x-llm-d-kv-cache-source-host-port", "x-kv-cache-source-host-port",
	"x-llm-d-kv-cache-prefill-p2p-host-port", "x-llm-d-kv-cache-source-p2p-host-port",
	"x-data-parallel-host-port", "x-llm-d-prefiller-data-parallel-rank",
	"x-override-bootstrap-host", "x-override-bootstrap-port", "x-override-bootstrap-room", "x-sgl-supernode-peer",
	"x-override-disagg-prefill-dp-rank",
}

// Fake is a server whose handlers a test can replace. It records the last request per path.
type Fake struct {
	*httptest.Server
	mu       sync.Mutex
	handlers map[string]http.HandlerFunc
	bodies   map[string]string
	headers  map[string]http.Header
	counts   map[string]int
}

// NewFake starts a server that responds with 404 to everything.
func NewFake(t *testing.T) *Fake {
	f := &Fake{
		handlers: map[string]http.HandlerFunc{},
		bodies:   map[string]string{},
		headers:  map[string]http.Header{},
		counts:   map[string]int{},
	}
	f.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a test sees what arrived
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		f.mu.Lock()
		h := f.handlers["*"]
		if h == nil {
			h = f.handlers[r.URL.Path]
		}
		f.bodies[r.URL.Path] = string(body)
		f.headers[r.URL.Path] = r.Header
		f.counts[r.URL.Path]++
		f.mu.Unlock()
		if h == nil {
			h = http.NotFound
		}
		w.Header().Set("Connection", "close") // a closed fake then fails at dial time
		h(w, r)
	}))
	t.Cleanup(f.Close)
	return f
}

// NewEngine starts a fake engine of model m, which turns every prompt into the tokens 1 to 5.
func NewEngine(t *testing.T) *Fake {
	e := NewFake(t)
	e.Reply("/health", "")
	e.Reply("/v1/models", `{"data":[{"id":"m","max_model_len":4096}]}`)
	e.Reply("/server_info", `{"version":"0.5.18"}`) // read only if a test makes it SGLang
	e.Reply("/tokenize", `{"tokens":[1,2,3,4,5]}`)
	for _, path := range []string{request.ChatPath, request.CompletionsPath} {
		e.Reply(path, `{"usage":{"prompt_tokens_details":{"cached_tokens":2}}}`)
	}
	return e
}

// Handle sets the handler of a path. The handler of "*" overrides all others; nil removes it.
func (f *Fake) Handle(path string, h http.HandlerFunc) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handlers[path] = h
}

// Reply makes a path respond with a body.
func (f *Fake) Reply(path, body string) {
	f.Handle(path, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) })
}

// Fail makes a path respond with a status.
func (f *Fake) Fail(path string, status int) {
	f.Handle(path, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "failed", status) })
}

// Stall is a handler that never responds.
func Stall(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }

// Last returns the last request to a path.
func (f *Fake) Last(path string) (body string, header http.Header) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.bodies[path], f.headers[path]
}

// Count returns the number of requests to a path.
func (f *Fake) Count(path string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.counts[path]
}

// Address returns the IP address and port.
func (f *Fake) Address() string { return f.Listener.Addr().String() }

// List makes a fake index list workers.
func (f *Fake) List(workers ...api.Worker) {
	workers = slices.Clone(workers) // the caller may change them for its next list
	f.Handle("/workers", func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(workers) })
}

// Worker returns a worker of model m with one rank per serving URL.
func Worker(id, group string, urls ...string) api.Worker {
	w := api.Worker{Instance: api.ID(id), Model: "m", Group: group, Listeners: map[string]api.Listener{}}
	for rank, u := range urls {
		w.Listeners[fmt.Sprint(rank)] = api.Listener{Status: "active", Registration: api.Registration{ServingURL: u}}
	}
	return w
}

// Config returns a configuration that follows the index quickly, and neither probes nor times out. It shows every
// client the whole decision, because the picker takes none as local.
func Config(index *Fake) routing.Config {
	cfg := routing.Defaults(index.URL)
	cfg.PublicRouting = true
	cfg.IndexTimeout = Timeout
	cfg.TokenizeTimeout = Timeout
	cfg.ProbeInterval = time.Hour
	cfg.ProbeTimeout = Timeout
	cfg.Refresh = 20 * time.Millisecond
	return cfg
}

// Await polls until get returns a text that contains part.
func Await(t *testing.T, part string, get func() string) {
	t.Helper()
	for deadline := time.Now().Add(Timeout); ; time.Sleep(5 * time.Millisecond) {
		if text := get(); strings.Contains(text, part) {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("no %q in:\n%s", part, text)
		}
	}
}
