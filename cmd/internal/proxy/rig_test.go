package proxy

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

const patientTimeout = time.Minute

// fake is a server whose handlers a test can replace. It records the last request per path.
type fake struct {
	*httptest.Server
	mu       sync.Mutex
	handlers map[string]http.HandlerFunc
	bodies   map[string]string
	headers  map[string]http.Header
}

func newFake(t *testing.T) *fake {
	f := &fake{handlers: map[string]http.HandlerFunc{}, bodies: map[string]string{}, headers: map[string]http.Header{}}
	f.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		f.mu.Lock()
		h := f.handlers[r.URL.Path]
		f.bodies[r.URL.Path], f.headers[r.URL.Path] = string(body), r.Header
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

func (f *fake) handle(path string, h http.HandlerFunc) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handlers[path] = h
}

func (f *fake) reply(path, body string) {
	f.handle(path, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, body) })
}

func (f *fake) last(path string) (string, http.Header) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.bodies[path], f.headers[path]
}

// rig is a proxy for model m with an index and two engines. Worker a has one rank. Worker b
// has two ranks and the adapter sql. The index credits rank 1 of b.
type rig struct {
	*testing.T
	index, a, b *fake
	url         string
}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, index: newFake(t), a: newFake(t), b: newFake(t)}
	for _, e := range []*fake{r.a, r.b} {
		e.reply("/tokenize", `{"tokens":[1,2,3,4,5]}`)
		e.reply(chatPath, `{"usage":{"prompt_tokens_details":{"cached_tokens":2}}}`)
	}
	r.a.reply("/v1/models", `{"data":[{"id":"m"}]}`)
	r.b.reply("/v1/models", `{"data":[{"id":"m"},{"id":"alias"},{"id":"sql","parent":"m"}]}`)
	r.index.reply("/query", `{"instances":{"b":{"gpu":4,"cpu":4,"disk":4,"dp":{"1":4}}}}`)
	r.list(worker("a", "default", r.a.URL), worker("b", "default", r.b.URL, r.b.URL+"/v1"), worker("unserved", "default", ""), worker("foreign", "other", r.a.URL))
	cfg := Defaults(r.index.URL)
	cfg.IndexTimeout, cfg.TokenizeTimeout, cfg.Refresh = patientTimeout, patientTimeout, 20*time.Millisecond
	p, err := New(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r.url = "http://" + l.Addr().String()
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error)
	go func() { served <- p.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	r.await("/v1/models", `"sql"`)
	return r
}

func worker(id, group string, urls ...string) api.Worker {
	w := api.Worker{Instance: api.ID(id), Model: "m", Group: group, Listeners: map[string]api.Listener{}}
	for rank, u := range urls {
		w.Listeners[fmt.Sprint(rank)] = api.Listener{Registration: api.Registration{ServingURL: u}}
	}
	return w
}

func (r *rig) list(workers ...api.Worker) {
	body, err := json.Marshal(workers)
	if err != nil {
		r.Fatal(err)
	}
	r.index.reply("/workers", string(body))
}

// open sends a request and leaves the response body unread.
func (r *rig) open(ctx context.Context, method, path, body string) *http.Response {
	r.Helper()
	req, err := http.NewRequestWithContext(ctx, method, r.url+path, strings.NewReader(body))
	if err != nil {
		r.Fatal(err)
	}
	req.Header = http.Header{"Authorization": {"Bearer key"}, rankHeader: {"9"}}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		r.Fatal(err)
	}
	return res
}

func (r *rig) do(method, path, body string) (*http.Response, string) {
	r.Helper()
	res := r.open(r.Context(), method, path, body)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		r.Fatal(err)
	}
	return res, string(text)
}

// chat sends a chat request and checks "status worker/rank basis".
func (r *rig) chat(body, want string) {
	r.Helper()
	res, text := r.do("POST", chatPath, body)
	h := res.Header.Get
	if got := fmt.Sprintf("%d %s/%s %s", res.StatusCode, h("X-Kvcluster-Worker"), h("X-Kvcluster-Rank"), h("X-Kvcluster-Basis")); got != want {
		r.Errorf("got %q, want %q: %s", got, want, text)
	}
}

func (r *rig) await(path, part string) {
	r.Helper()
	for deadline := time.Now().Add(patientTimeout); ; time.Sleep(5 * time.Millisecond) {
		if _, text := r.do("GET", path, ""); strings.Contains(text, part) {
			return
		} else if time.Now().After(deadline) {
			r.Fatalf("%s lacks %q:\n%s", path, part, text)
		}
	}
}
