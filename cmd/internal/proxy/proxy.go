// Package proxy is an OpenAI-compatible reverse proxy that routes by cached prefix and load.
//
// A request is tokenized by an engine (prompt.go), scored by the index and assigned to a
// worker rank (route.go), and forwarded unchanged (forward.go). The set of workers follows
// the index's registrations (fleet.go). A failure of the tokenizer or the index only
// removes the scores: the request is then routed by load.
package proxy

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/kvcluster/kvcluster/router/client"
)

// Config configures a Proxy. Every duration must be positive.
type Config struct {
	Index           string        // comma-separated node addresses
	IndexToken      func() string // bearer token for the nodes; nil = none
	IndexTLS        *tls.Config   // for HTTPS to the nodes; may be nil
	Group           string        // routing group
	EngineKey       string        // API key for listing the engines' models; "" = none
	IndexTimeout    time.Duration // per node; a query tries for at most twice as long
	TokenizeTimeout time.Duration
	Refresh         time.Duration // between two reads of the worker list
	Drain           time.Duration // for requests in flight at shutdown
}

// Defaults returns the default configuration for an index.
func Defaults(index string) Config {
	return Config{
		Index: index, Group: "default", IndexTimeout: 250 * time.Millisecond, TokenizeTimeout: 2 * time.Second,
		Refresh: 2 * time.Second, Drain: 30 * time.Second,
	}
}

const (
	maxBody     = 32 << 20
	bodyTimeout = time.Minute
	dialTimeout = 2 * time.Second
	listTimeout = 10 * time.Second
	// engineIdleTimeout is below the 5 s keep-alive of vLLM and SGLang. A request sent
	// while the engine closes the connection could not be retried safely.
	engineIdleTimeout = 3 * time.Second
)

// Proxy routes requests to the engines of one routing group.
type Proxy struct {
	cfg       Config
	log       *slog.Logger
	index     *client.Client // for queries
	registry  *client.Client // for the worker list, which needs a longer timeout
	transport *http.Transport
	metrics   *metrics
	fleet     atomic.Pointer[fleet] // nil until the worker list has been read
	loads     sync.Mutex            // guards the picker.Load of every target
	turn      atomic.Uint32         // rotates tokenization over the engines
	warned    sync.Map              // message to the time.Time it was last logged
}

// New returns a proxy. It does no I/O.
func New(cfg Config, log *slog.Logger) (*Proxy, error) {
	index, err := client.NewWithOptions(cfg.Index, client.Options{Timeout: cfg.IndexTimeout, Token: cfg.IndexToken, TLS: cfg.IndexTLS})
	if err != nil {
		return nil, err
	}
	registry, err := client.NewWithOptions(cfg.Index, client.Options{Timeout: listTimeout, Token: cfg.IndexToken, TLS: cfg.IndexTLS})
	if err != nil {
		return nil, err
	}
	return &Proxy{cfg: cfg, log: log, index: index, registry: registry, metrics: newMetrics(), transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext, TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: 256, IdleConnTimeout: engineIdleTimeout, DisableCompression: true,
	}}, nil
}

// Serve serves on l until ctx ends, then drains the requests in flight.
func (p *Proxy) Serve(ctx context.Context, l net.Listener) error {
	defer p.transport.CloseIdleConnections()
	defer p.index.Close()
	defer p.registry.Close()
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	server := &http.Server{
		Handler: p.handler(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute,
		ErrorLog: slog.NewLogLogger(p.log.Handler(), slog.LevelWarn),
	}
	background.Go(func() { p.follow(ctx) })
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
	mux := http.NewServeMux()
	for _, path := range []string{chatPath, completionsPath, "/v1/embeddings"} {
		mux.HandleFunc("POST "+path, p.serveInference)
	}
	mux.HandleFunc("GET /v1/models", p.serveModels)
	mux.Handle("GET /metrics", promhttp.HandlerFor(p.metrics.registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) { p.routable(w) })
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeError(w, http.StatusNotFound, "unknown_route",
			"%.20s %.200q is not proxied; use POST /v1/chat/completions, /v1/completions or /v1/embeddings, or GET /v1/models", r.Method, r.URL.Path)
	})
	return mux
}

// routable returns the fleet, or responds with 503 and returns nil if it has no worker.
func (p *Proxy) routable(w http.ResponseWriter) *fleet {
	f := p.fleet.Load()
	switch {
	case f == nil:
		writeError(w, http.StatusServiceUnavailable, "no_workers", "the worker list has not been read yet; check the proxy's --server")
	case len(f.models) == 0:
		writeError(w, http.StatusServiceUnavailable, "no_workers",
			"no worker of routing group %q has a serving URL; add one with: kvcluster register http://ENGINE:PORT", p.cfg.Group)
	default:
		return f
	}
	return nil
}

func (p *Proxy) serveModels(w http.ResponseWriter, _ *http.Request) {
	f := p.routable(w)
	if f == nil {
		return
	}
	var cards []map[string]any
	for _, name := range f.names() {
		cards = append(cards, map[string]any{"id": name, "object": "model", "created": 0, "owned_by": "kvcluster"})
	}
	writeJSON(w, http.StatusOK, map[string]any{"object": "list", "data": cards})
}

// writeError responds in OpenAI's error format.
func writeError(w http.ResponseWriter, status int, code, format string, args ...any) {
	kind := "invalid_request_error"
	if status >= 500 {
		kind = "server_error"
	}
	writeJSON(w, status, map[string]any{"error": map[string]string{"message": fmt.Sprintf(format, args...), "type": kind, "code": code}})
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // fails only if the client is gone
}

// warn logs each message at most every ten seconds, since most can occur on every request.
func (p *Proxy) warn(message string, args ...any) {
	if last, ok := p.warned.Load(message); !ok || time.Since(last.(time.Time)) > 10*time.Second {
		p.warned.Store(message, time.Now())
		p.log.Warn(message, args...)
	}
}
