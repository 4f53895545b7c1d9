package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/router/api"
)

// mockEngine runs until Close or the end of the test.
type mockEngine struct {
	http.Handler
	Close func()
}

func startMockEngine(t *testing.T, cfg mockengine.Config) mockEngine {
	fleet, err := mockfleet.Start(1, cfg, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- fleet.Engines[0].Run(ctx) }()
	e := mockEngine{fleet.Engines[0], sync.OnceFunc(func() { cancel(); <-ended; _ = fleet.Close() })}
	t.Cleanup(e.Close)
	return e
}

// engineSlot is a URL at which engines come and go. Without one, it drops every connection.
type engineSlot struct {
	*httptest.Server
	t       *testing.T
	handler atomic.Pointer[http.HandlerFunc]
	stop    func()
}

func newEngineSlot(t *testing.T) *engineSlot {
	s := &engineSlot{t: t, stop: func() {}}
	s.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := s.handler.Load()
		if h == nil {
			panic(http.ErrAbortHandler)
		}
		(*h)(w, r)
	}))
	t.Cleanup(s.Close)
	return s
}

func (s *engineSlot) kill() {
	s.handler.Store(nil)
	s.stop()
}

// start replaces the engine. sources, unless empty, overrides its /kv_event_sources.
func (s *engineSlot) start(model string, blockSize int, sources string) *engineSlot {
	s.kill()
	engine := startMockEngine(s.t, mockengine.Config{Model: model, BlockSize: blockSize, Buffer: 1000})
	s.stop = engine.Close
	s.handler.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/kv_event_sources" && sources != "" {
			fmt.Fprint(w, sources)
			return
		}
		engine.ServeHTTP(w, r)
	})))
	return s
}

func (s *engineSlot) id() string { return s.Listener.Addr().String() }

// closedPort returns a loopback port that refuses connections. A client socket keeps others from binding it.
func closedPort(t *testing.T) int {
	server := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(server.Close)
	conn, err := net.Dial("tcp", server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn.LocalAddr().(*net.TCPAddr).Port
}

// runningRouter is a proxy or picker with short intervals and long timeouts.
type runningRouter struct {
	t         *testing.T
	url, node string
	log       *lockedBuffer
	stop      func()
}

func startRouter(t *testing.T, command string, args ...string) *runningRouter {
	t.Helper()
	r := &runningRouter{t: t, log: &lockedBuffer{}}
	args = append([]string{command, "--listen=127.0.0.1:0", "--refresh=40ms", "--probe-interval=50ms", "--index-timeout=20s", "--tokenize-timeout=20s", "--probe-timeout=20s"}, args...)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan int, 1)
	go func() { ended <- run(ctx, args, io.Discard, r.log) }()
	r.stop = sync.OnceFunc(func() {
		cancel()
		if code := <-ended; code != exitOK || t.Failed() || testing.Verbose() {
			t.Logf("%s", r.log)
			if code != exitOK {
				t.Errorf("exit code %d", code)
			}
		}
	})
	t.Cleanup(r.stop)
	at := r.awaitLog(command + ` serving" listen=(\S+) .*index=(\S+)`)
	r.url, r.node = "http://"+at[1], at[2]
	return r
}

func (r *runningRouter) awaitLog(pattern string) (match []string) {
	r.t.Helper()
	eventually(r.t, "no log line "+pattern, func() bool {
		match = regexp.MustCompile(pattern).FindStringSubmatch(r.log.String())
		return match != nil
	})
	return match
}

// call returns a response as text, with its status and headers. With a body it is a POST.
func (r *runningRouter) call(path, body string) string {
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	req, _ := http.NewRequest(method, r.url+path, strings.NewReader(body)) // the URL is from a listener
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err.Error()
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body) // the caller sees what arrived
	return fmt.Sprint(res.Status, " ", res.Header, " ", string(text))
}

func (r *runningRouter) chat(model, prompt string) string {
	return r.call("/v1/chat/completions", fmt.Sprintf(`{"model":%q,"max_tokens":1,"messages":[{"role":"user","content":%q}]}`, model, prompt))
}

// await polls until the text of get contains every part.
func await(t *testing.T, get func() string, parts ...string) {
	t.Helper()
	awaitTrue(t, func() string {
		text := get()
		for _, part := range parts {
			if !strings.Contains(text, part) {
				return fmt.Sprintf("no %q in %s", part, text)
			}
		}
		return ""
	})
}

// awaitHit repeats a prompt of 18 tokens until the index predicts 16 of them.
func (r *runningRouter) awaitHit(model string) {
	r.t.Helper()
	await(r.t, func() string { return r.chat(model, strings.Repeat("a ", 16)) }, "Predicted-Tokens:[16]", `"cached_tokens":16`)
}

func (r *runningRouter) workers(flags ...string) (text string) {
	for _, w := range parsed[[]api.Worker](r.t, ok(r.t, append([]string{"workers", "--json", "-s", r.node}, flags...)...)) {
		text += fmt.Sprintf("%s %s block=%d ranks=%d draining=%v\n", w.Instance, w.Model, w.BlockSize, len(w.Listeners), w.Draining)
	}
	return text
}
