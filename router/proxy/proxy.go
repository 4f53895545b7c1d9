// Package proxy is a reverse proxy for the client routes of vLLM and SGLang. It forwards each
// request to the engine that package routing chooses. That package's comment has the stages of the choice, which
// package picker shares. A request passes through these functions:
//
//	meteredConn.Read    conn.go      counts its headers against the memory budget
//	Proxy.serve         proxy.go     refuses unlisted routes, and calls routing.Call.Route
//	Proxy.readBody      upload.go    holds its body within that budget, for scores and for retries
//	delivery.open       forward.go   takes one routing.Attempt after another, until an engine serves it
//	exchange.Read       exchange.go  shows the engine's response to the attempt on its way to the client
//	eventStream.Read    stream.go    continues a stream on another engine, or ends it with an error event
//
// Requests in flight may finish after a stop (drain.go).
package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Config configures a Proxy.
type Config struct {
	routing.Config
	Drain time.Duration // the limit of routing.Core.Drain
	// Linger is the time in which an idle connection may still send one request during a drain.
	Linger time.Duration
	// ResponseTimeout is the longest silence of an engine during a request. With 0 it is
	// streamTimeout for event streams, and unlimited for other requests.
	ResponseTimeout time.Duration
	HideMetrics     bool     // /metrics names the workers
	PublicMetrics   bool     // /metrics is also for clients beyond loopback
	Routes          []string // forwarded besides the engines' client routes; see routing.CheckRoutes
}

// Defaults returns the default configuration for an index.
func Defaults(index string) Config {
	return Config{Config: routing.Defaults(index)}
}

// Proxy routes requests to the engines of one routing group.
type Proxy struct {
	cfg      Config
	log      *slog.Logger
	core     *routing.Core
	front    *routing.Front
	windows  *semaphore.Weighted // unread bytes of the HTTP/2 uploads that wait for memory
	handlers atomic.Int64        // requests in progress, also on upgraded connections, which http.Server does not drain
	conns    sync.Map            // the connState of each net.Conn
	draining atomic.Bool
}

// New returns a proxy. It does no I/O.
func New(cfg Config, log *slog.Logger) (*Proxy, error) {
	core, err := routing.New(cfg.Config, log)
	if err != nil {
		return nil, err
	}
	front, err := routing.NewFront(core, routing.FrontConfig{Routes: cfg.Routes})
	if err != nil {
		return nil, err
	}
	windows := semaphore.NewWeighted(waitingWindows(cfg.BodyMemory))
	return &Proxy{cfg: cfg, log: log, core: core, front: front, windows: windows}, nil
}

// Monitoring returns a handler of /metrics, /health, /ready and /load.
func (p *Proxy) Monitoring() http.Handler { return p.core.PrivateMonitoring() }

// Serve serves on l until ctx ends, then drains the requests in flight.
func (p *Proxy) Serve(ctx context.Context, l net.Listener) error {
	defer p.core.Start()()
	defer p.core.Report("proxy", l.Addr())()
	requests, cutRequests := context.WithCancel(context.Background())
	defer cutRequests()
	server := p.newServer(requests)
	defer p.drain(server, cutRequests)
	defer context.AfterFunc(ctx, func() { l.Close() })()
	if err := server.Serve(meteredListener{l, p.front}); ctx.Err() == nil {
		return fmt.Errorf("serve proxy: %w", err)
	}
	return nil
}

// newServer returns a server whose requests end with the given context.
func (p *Proxy) newServer(requests context.Context) *http.Server {
	server := &http.Server{
		Handler:                      p.handler(),
		ReadHeaderTimeout:            headerTimeout,
		IdleTimeout:                  2 * time.Minute,
		MaxHeaderBytes:               routing.MaxHeaders,
		BaseContext:                  func(net.Listener) context.Context { return requests },
		ConnContext:                  withMeter,
		ConnState:                    p.trackConn,
		Protocols:                    new(http.Protocols),
		ErrorLog:                     slog.NewLogLogger(p.log.Handler(), slog.LevelWarn),
		HTTP2:                        http2Config(),
		DisableGeneralOptionsHandler: true,
	}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	return server
}

// serveOwn serves the probes, and keeps /metrics from remote clients.
func (p *Proxy) serveOwn(own http.Handler, w http.ResponseWriter, r *http.Request) {
	if why := auth.Remote(r); why != "" && r.URL.Path == "/metrics" && !p.cfg.PublicMetrics {
		http.Error(w, "/metrics names the engines, and "+why+"; scrape the proxy's --metrics-listen, or set --public-metrics", http.StatusForbidden)
		return
	}
	own.ServeHTTP(w, r)
}

func (p *Proxy) handler() http.Handler {
	own := p.core.Monitoring(!p.cfg.HideMetrics)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.handlers.Add(1)
		defer p.handlers.Add(-1)
		if p.draining.Load() && !isWebSocket(r) { // in HTTP/2, net/http sends GOAWAY for it
			w.Header().Set("Connection", "close")
		}
		if m, _ := r.Context().Value(meterKey{}).(*meteredConn); m != nil {
			m.setInHeaders(false)
		}
		if r.ContentLength != 0 { // net/http waits for a short body even if the handler ignores it
			_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyIdleTimeout))
		}
		if _, pattern := own.Handler(r); pattern != "" {
			p.serveOwn(own, w, r)
			return
		}
		call := p.front.NewCall(r.Method, r.URL.RequestURI(), r.Header.Values)
		if auth.Remote(r) == "" {
			call.MarkLocal()
		}
		var refusal *request.Error
		defer func() { call.End(refusal) }() // ReverseProxy panics to abort a broken stream
		refusal = p.serve(w, r, call)
		if refusal != nil {
			p.front.Refused(refusal, "client", r.RemoteAddr, "request", fmt.Sprintf("%.20s %.200s", r.Method, r.URL.Path))
			refusal.Write(w)
		}
	})
}

// serve forwards only listed routes, so that the engines' administrative ones stay unreachable.
// If it returns an error, it has sent no response.
func (p *Proxy) serve(w http.ResponseWriter, r *http.Request, call *routing.Call) *request.Error {
	release, refusal := p.front.HoldHeaders(headerBytes(r))
	if refusal != nil {
		return refusal
	}
	defer release()
	p.core.AwaitStart(r.Context())
	switch {
	case !call.Listed() && (r.URL.Path == "/ui" || r.URL.Path == "/status"):
		return request.NewError(http.StatusNotFound, "unknown_route", "this is the proxy; an index node serves %s, by default on port 8090", r.URL.Path)
	case !call.Listed():
		return request.NewError(http.StatusNotFound, "unknown_route",
			"%.20s %.200q is not proxied; use an inference route such as POST /v1/chat/completions, or add it with --allow-route",
			r.Method, r.URL.Path)
	case call.ListsModels() && r.Header.Get("Origin") == "": // a browser needs an engine's CORS headers
		return p.serveModels(w, r, call)
	}
	body, refusal := p.core.NewBody(r.ContentLength)
	if refusal != nil {
		return refusal
	}
	defer body.Release()
	if refusal := p.readBody(w, r, body); refusal != nil {
		if r.ProtoMajor == 1 { // or net/http would wait for the rest before it responds
			w.Header().Set("Connection", "close")
		}
		return refusal
	}
	route, refusal := call.Route(r.Context(), routing.Request{Body: body})
	if refusal != nil {
		return refusal
	}
	return (&delivery{Proxy: p, call: call, route: route, body: body}).run(w, r)
}

func headerBytes(r *http.Request) int {
	size := len(r.Method) + len(r.RequestURI) + len(r.Host)
	for name, values := range r.Header {
		for _, value := range values {
			size += len(name) + len(value) + 32 // the overhead that HTTP/2 assumes
		}
	}
	return size
}

func (p *Proxy) serveModels(w http.ResponseWriter, r *http.Request, call *routing.Call) *request.Error {
	if refusal := p.front.Authenticate(r.Context(), r.Header.Get("Authorization")); refusal != nil {
		return refusal
	}
	call.Answered(http.StatusOK)
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(p.front.ModelList()) // fails only if the client is gone
	return nil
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
