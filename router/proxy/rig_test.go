package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

const chatPath, completionsPath = request.ChatPath, request.CompletionsPath

var worker = routingtest.Worker

// rig is a proxy for model m with an index and two engines. Worker a has one rank. Worker b
// has two ranks and the adapter sql. The index credits rank 1 of b.
type rig struct {
	*testing.T
	index, a, b *routingtest.Fake
	url         string
	proxy       *Proxy
	log         logBuffer
}

func newRig(t *testing.T, options ...func(*Config)) *rig {
	r := &rig{T: t, index: routingtest.NewFake(t), a: routingtest.NewEngine(t), b: routingtest.NewEngine(t)}
	r.b.Reply("/v1/models", `{"data":[{"id":"m","max_model_len":4096},{"id":"alias"},{"id":"sql","parent":"m","root":"/sql"}]}`)
	r.index.Reply("/query", `{"instances":{"b":{"gpu":4,"cpu":4,"disk":4,"dp":{"1":4}}}}`)
	r.index.List(worker("a", "default", r.a.URL), worker("b", "default", r.b.URL, r.b.URL+"/v1"), worker("unserved", "default", ""), worker("foreign", "other", r.a.URL))
	r.start(options...)
	r.await("/v1/models", `"sql"`)
	return r
}

// newFleetRig returns a proxy for four engines, e0 to e3, and an index that credits none.
func newFleetRig(t *testing.T, options ...func(*Config)) (*rig, []*routingtest.Fake, []api.Worker) {
	r := &rig{T: t, index: routingtest.NewFake(t)}
	var engines []*routingtest.Fake
	var workers []api.Worker
	for i := range 4 {
		engines = append(engines, routingtest.NewEngine(t))
		workers = append(workers, worker(fmt.Sprint("e", i), "default", engines[i].URL))
	}
	r.index.Reply("/query", `{"instances":{}}`)
	r.index.List(slices.Clone(workers)...)
	r.start(options...)
	r.await("/v1/models", "max_model_len")
	return r, engines, workers
}

func (r *rig) start(options ...func(*Config)) {
	t := r.T
	cfg := Config{Config: routingtest.Config(r.index), Drain: time.Second}
	for _, option := range options {
		option(&cfg)
	}
	p, err := New(cfg, slog.New(slog.NewTextHandler(&r.log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r.url = "http://" + l.Addr().String()
	r.proxy = p
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error)
	go func() { served <- p.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// open sends a request and leaves the response body unread.
func (r *rig) open(ctx context.Context, method, path, body string) *http.Response {
	r.Helper()
	req, err := http.NewRequestWithContext(ctx, method, r.url+path, strings.NewReader(body))
	if err != nil {
		r.Fatal(err)
	}
	req.Header = http.Header{"Authorization": {"Bearer key"}, upstream.RankHeader: {"9"}}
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

// post checks "status worker/rank basis" of a request.
func (r *rig) post(path, body, want string) {
	r.Helper()
	res, text := r.do("POST", path, body)
	h := res.Header.Get
	if got := fmt.Sprintf("%d %s/%s %s", res.StatusCode, h("X-Kvcluster-Worker"), h("X-Kvcluster-Rank"), h("X-Kvcluster-Basis")); got != want {
		r.Errorf("%s: got %q, want %q: %s", path, got, want, text)
	}
}

func (r *rig) chat(body, want string) {
	r.Helper()
	r.post(chatPath, body, want)
}

func (r *rig) await(path, part string) {
	r.Helper()
	routingtest.Await(r.T, part, func() string { _, text := r.do("GET", path, ""); return text })
}
