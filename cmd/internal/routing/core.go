// Package routing assigns inference requests to engine ranks. It does not know how a request
// arrives: the proxy and the Envoy endpoint picker are its front ends.
//
// A front end reads a request into a Body and calls Core.Route, which has the prompt
// tokenized (tokenize.go) and scored by the index (route.go). Route.Next books an Attempt on
// the rank that package policy chooses, and the front end reports its outcome (attempt.go).
// The set of ranks follows the index's registrations (follow.go, fleet.go). Probes assess engines
// (probe.go), outcomes assess ranks (rank.go, share.go), and both decide which ranks are
// eligible (health.go, choose.go).
//
// A failure of the tokenizer or the index only removes the scores: the request is then routed
// by its conversation, or by load. Replicas of a front end share the index and, through package
// peers, their load. Each reports its traffic and health to the index (traffic.go, report.go).
package routing

import (
	"context"
	"crypto/tls"
	"hash/maphash"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/peers"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/recent"
	"github.com/kvcluster/kvcluster/router/client"
)

// Config configures a Core. Every duration must be positive.
type Config struct {
	Name, Version   string          // in reports; Name defaults to the host name and listen port
	Index           string          // comma-separated node addresses
	IndexToken      func() string   // bearer token for the nodes; nil = none
	IndexTLS        *tls.Config     // for HTTPS to the nodes; may be nil
	Group           string          // routing group
	EngineKey       string          // API key for model lists and probes; "" = none
	Static          StaticEngines   // engines that are served even without the index; nil = none
	Tokenizers      []*url.URL      // servers that tokenize instead of the engines
	Peers           []peers.Address // monitoring addresses of the replicas
	SessionHeader   string          // names a conversation, for requests without scores; "" = none
	IndexTimeout    time.Duration   // per node; a query tries for at most twice as long
	TokenizeTimeout time.Duration
	Refresh         time.Duration // between two reads of the worker list
	ProbeInterval   time.Duration // between two health probes of a silent engine with requests in flight
	ProbeTimeout    time.Duration
	BodyMemory      int // bytes of request bodies held at once; at least MinBodyMemory
}

// Defaults returns the default configuration for an index.
func Defaults(index string) Config {
	return Config{
		Index: index, Group: "default", SessionHeader: "X-Session-Id", IndexTimeout: 250 * time.Millisecond, TokenizeTimeout: 2 * time.Second,
		Refresh: 2 * time.Second, ProbeInterval: 2 * time.Second, ProbeTimeout: 2 * time.Second, BodyMemory: 96 << 20,
	}
}

const (
	dialTimeout = 2 * time.Second
	listTimeout = 10 * time.Second
	// engineIdleTimeout is below the 5 s keep-alive of vLLM and SGLang. A request sent
	// while the engine closes the connection could not be retried safely.
	engineIdleTimeout = 3 * time.Second
)

// Core routes requests to the engines of one routing group. It is safe for concurrent use.
type Core struct {
	cfg        Config
	log        *slog.Logger
	began      time.Time
	index      *client.Client // for queries
	registry   *client.Client // for the worker list, which needs a longer timeout
	reports    *client.Client // for reports, which must not share a connection with queries
	transport  *http.Transport
	metrics    *metrics
	peers      *peers.Set
	bodies     budget
	responses  responseOwners
	tokenizers []*engine
	fleet      atomic.Pointer[fleet] // nil until the worker list has been read
	listing    listing
	turn       atomic.Uint32 // rotates calls over the engines
	warned     sync.Map      // message to the time.Time it was last logged
	seed       maphash.Seed

	relisted    chan struct{} // an engine's models changed
	sweepWanted chan struct{}
	ejected     chan struct{} // a rank was taken out of service

	ctx     context.Context // ends when the core stops
	running sync.WaitGroup  // a request may add to it only under mu, while ctx is live

	mu          sync.Mutex // also guards every rankState and parts of every engine
	ledger      policy.Ledger
	ranks       map[targetKey]*rankState
	traffic     traffic // of all ranks
	shortlist   shortlist
	nextSweep   chan struct{}                 // closed when the next sweep ends; nil = none is awaited
	servedNames *recent.Map[uint64, struct{}] // hashes of unlisted names that an engine has served
}

// New returns a core. It does no I/O.
func New(cfg Config, log *slog.Logger) (*Core, error) {
	index, err := client.NewWithOptions(cfg.Index, client.Options{Timeout: cfg.IndexTimeout, Token: cfg.IndexToken, TLS: cfg.IndexTLS})
	if err != nil {
		return nil, err
	}
	registry, err := client.NewWithOptions(cfg.Index, client.Options{Timeout: listTimeout, Token: cfg.IndexToken, TLS: cfg.IndexTLS})
	if err != nil {
		return nil, err
	}
	reports, err := client.NewWithOptions(cfg.Index, client.Options{Timeout: reportTimeout, Token: cfg.IndexToken, TLS: cfg.IndexTLS})
	if err != nil {
		return nil, err
	}
	c := &Core{cfg: cfg, log: log, began: time.Now(), index: index, registry: registry, reports: reports, transport: &http.Transport{
		DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext, TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: 256, IdleConnTimeout: engineIdleTimeout, DisableCompression: true,
	}}
	c.relisted, c.sweepWanted, c.seed = make(chan struct{}, 1), make(chan struct{}, 1), maphash.MakeSeed()
	c.ranks, c.servedNames = map[targetKey]*rankState{}, recent.New[uint64, struct{}](maxServedNames)
	c.ejected = make(chan struct{}, 1)
	c.peers = peers.New(cfg.Group, log)
	c.bodies.limit, c.responses, c.metrics = cfg.BodyMemory, newResponseOwners(), newMetrics(c)
	for _, u := range cfg.Tokenizers {
		e := newEngine(u)
		e.tokenizerOnly = true
		c.tokenizers = append(c.tokenizers, e)
	}
	return c, nil
}

// Start follows the worker list and the peers, and probes the engines until stop is called.
func (c *Core) Start() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ctx = ctx
	for _, e := range c.tokenizers {
		c.watchLocked(e, 0)
	}
	for _, loop := range []func(context.Context){c.follow, c.followModels, c.supervise, c.sweep} {
		c.running.Go(func() { loop(ctx) })
	}
	c.running.Go(func() { c.peers.Follow(ctx, c.cfg.Peers) })
	return func() {
		c.mu.Lock()
		cancel()
		c.mu.Unlock()
		c.running.Wait()
		c.transport.CloseIdleConnections()
		c.index.Close()
		c.registry.Close()
	}
}

// Transport returns the connection pool to the engines.
func (c *Core) Transport() http.RoundTripper { return c.transport }

// EngineAuthorization returns the Authorization value of the configured key, or "".
func (c *Core) EngineAuthorization() string { return engineapi.Bearer(c.cfg.EngineKey) }

// Started reports whether the worker list has been read.
func (c *Core) Started() bool { return c.fleet.Load() != nil }

func (c *Core) api(e *engine, authorization string) engineapi.Engine {
	return engineapi.Engine{URL: e.url, Authorization: authorization, Transport: c.transport}
}

// publishLocked tells the peers that the load of t has changed.
func (c *Core) publishLocked(t *target) { c.peers.Publish(t.peerKey(), t.state.load.Work()) }

// now is the monotonic time of health and policy.
func (c *Core) now() time.Duration { return time.Since(c.began) }

// warn logs each message at most every ten seconds, since most can occur on every request.
func (c *Core) warn(message string, args ...any) {
	if last, ok := c.warned.Load(message); !ok || time.Since(last.(time.Time)) > 10*time.Second {
		c.warned.Store(message, time.Now())
		c.log.Warn(message, args...)
	}
}
