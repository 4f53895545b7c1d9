// Package proxy is a reverse proxy for the OpenAI and Anthropic APIs. It forwards each request
// unchanged to the engine that package routing chooses.
package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing"
)

// Config configures a Proxy.
type Config struct {
	routing.Config
	Drain time.Duration // for requests in flight at shutdown
	// ResponseTimeout is the longest silence of an engine during a request. With 0 it is
	// streamTimeout for event streams, and unlimited for other requests.
	ResponseTimeout time.Duration
	HideMetrics     bool // /metrics names the workers
}

// Defaults returns the default configuration for an index.
func Defaults(index string) Config {
	return Config{Config: routing.Defaults(index), Drain: 30 * time.Second}
}

const (
	bodyTimeout = time.Minute
	// bodyIdleTimeout keeps a stalled upload from holding its memory reservation for long.
	bodyIdleTimeout = 10 * time.Second
)

// Proxy routes requests to the engines of one routing group.
type Proxy struct {
	cfg  Config
	log  *slog.Logger
	core *routing.Core
}

// New returns a proxy. It does no I/O.
func New(cfg Config, log *slog.Logger) (*Proxy, error) {
	core, err := routing.New(cfg.Config, log)
	if err != nil {
		return nil, err
	}
	return &Proxy{cfg: cfg, log: log, core: core}, nil
}

// Monitoring returns a handler of /metrics, /health, /ready and /load.
func (p *Proxy) Monitoring() http.Handler { return p.core.PrivateMonitoring() }

// Serve serves on l until ctx ends, then drains the requests in flight.
func (p *Proxy) Serve(ctx context.Context, l net.Listener) error {
	defer p.core.Start()()
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	server := &http.Server{
		Handler: p.handler(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute,
		ErrorLog: slog.NewLogLogger(p.log.Handler(), slog.LevelWarn),
	}
	background.Go(func() {
		<-ctx.Done()
		drain, cancel := context.WithTimeout(context.WithoutCancel(ctx), p.cfg.Drain)
		defer cancel()
		if server.Shutdown(drain) != nil {
			server.Close()
		}
	})
	if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve proxy: %w", err)
	}
	return nil
}

// handler lists the forwarded routes explicitly, so that the engines' administrative
// routes stay unreachable.
func (p *Proxy) handler() http.Handler {
	mux := p.core.Monitoring(!p.cfg.HideMetrics)
	for _, pattern := range []string{
		"POST " + routing.ChatPath, "POST " + routing.CompletionsPath, "POST /v1/embeddings",
		"POST " + routing.MessagesPath, "POST /v1/messages/count_tokens",
		"POST " + routing.ResponsesPath, "GET /v1/responses/{id}", "POST /v1/responses/{id}/cancel",
	} {
		mux.HandleFunc(pattern, p.serveInference)
	}
	mux.HandleFunc("GET /v1/models", p.serveModels)
	mux.HandleFunc("/", unknownRoute)
	return mux
}

func unknownRoute(w http.ResponseWriter, r *http.Request) {
	routing.Errorf(http.StatusNotFound, "unknown_route",
		"%.20s %.200q is not proxied; use POST /v1/chat/completions, /v1/completions, /v1/responses, /v1/messages or /v1/embeddings, or GET /v1/models",
		r.Method, r.URL.Path).Write(w)
}

func (p *Proxy) serveModels(w http.ResponseWriter, r *http.Request) {
	cards, err := p.core.Models(r.Context(), r.Header.Get("Authorization"))
	if err != nil {
		err.Write(w)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(map[string]any{"object": "list", "data": cards}) // fails only if the client is gone
}

func (p *Proxy) serveInference(w http.ResponseWriter, r *http.Request) {
	if id := r.PathValue("id"); id != "" && !routing.ValidResponseID(id) {
		unknownRoute(w, r)
		return
	}
	body, err := p.core.NewBody(r.Context(), r.ContentLength)
	if err != nil {
		err.Write(w)
		return
	}
	defer body.Release()
	if err := readBody(w, r, body); err != nil {
		err.Write(w)
		return
	}
	route, err := p.core.Route(r.Context(), routing.Request{Path: r.URL.Path, Body: body, Authorization: r.Header.Get("Authorization")})
	if err != nil {
		err.Write(w)
		return
	}
	p.deliver(w, r, route, body)
}

func readBody(w http.ResponseWriter, r *http.Request, body *routing.Body) *routing.Error {
	flow, began := http.NewResponseController(w), time.Now()
	buffer := buffers.Get()
	defer buffers.Put(buffer)
	for {
		_ = flow.SetReadDeadline(time.Now().Add(min(bodyIdleTimeout, bodyTimeout-time.Since(began)))) // supported by every net/http connection
		n, err := r.Body.Read(buffer)
		if errors.Is(err, io.EOF) {
			_ = flow.SetReadDeadline(time.Time{}) // an expired deadline would cancel a long generation
			return body.Append(r.Context(), buffer[:n])
		}
		if err != nil {
			return routing.Errorf(http.StatusBadRequest, "invalid_body", "cannot read the request body: %v", err)
		}
		if err := body.Append(r.Context(), buffer[:n]); err != nil {
			return err
		}
	}
}

var buffers bufferPool

// bufferPool implements httputil.BufferPool.
type bufferPool struct{ pool sync.Pool }

type buffer = [32 << 10]byte

func (p *bufferPool) Get() []byte {
	if b, ok := p.pool.Get().(*buffer); ok {
		return b[:]
	}
	return new(buffer)[:]
}

func (p *bufferPool) Put(b []byte) { p.pool.Put((*buffer)(b)) }
