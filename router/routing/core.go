package routing

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"hash/maphash"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
	"github.com/kvcluster/kvcluster/router/routing/tenancy"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// Config configures a Core. Every duration must be positive.
type Config struct {
	Name, Version   string                // in reports; Name defaults to the host name and listen port
	Index           string                // comma-separated node addresses
	IndexToken      func() string         // bearer token for the nodes; nil = none
	IndexRole       string                // see client.Options.Role
	IndexTLS        *tls.Config           // for HTTPS to the nodes; may be nil
	IndexRoots      func() *x509.CertPool // see client.Options.RootCAs
	MemberToken     func() string         // see client.Options.MemberToken
	NoSpread        bool                  // queries go only to Index
	Zone            string                // see client.Options.Zone
	Group           string                // routing group
	EngineKey       func() string         // API key for model lists and probes; nil = none
	Tenants         func() *tenancy.File  // the operator's file of tenants; nil = none
	Secrets         *auth.Files           // the secret files whose faults the router reports; may be nil
	Static          StaticEngines         // engines that are served even without the index; nil = none
	Tokenizers      []*url.URL            // servers that tokenize instead of the engines
	Peers           []peers.Address       // the monitoring addresses of the other routers
	SessionHeader   string                // the header that names a conversation; "" = none
	IndexTimeout    time.Duration         // per node; a query tries for at most twice as long
	TokenizeTimeout time.Duration
	Refresh         time.Duration // between two reads of the worker list
	ProbeInterval   time.Duration // between two health probes of a silent engine with requests in flight
	ProbeTimeout    time.Duration
	BodyMemory      int // bytes of request bodies held at once; at least MinBodyMemory
	// ProcessMemory is set if a node shares the process.
	ProcessMemory budget.Process
	// OnLongQueue is budget.Memory.OnLongQueue.
	OnLongQueue func(long bool)
	// ConversationMemory is the bytes for the block hashes of conversations; 0 = tokenize every request.
	ConversationMemory int
	// AllowSidecarHeaders lets clients name an engine's peers, in headers and in the body.
	AllowSidecarHeaders bool
	// PublicRouting shows remote clients the predictions and the addresses that their engines would not tell them.
	PublicRouting bool
	AccessLog     *AccessLog   // nil = none
	Tracer        trace.Tracer // for the spans of requests; nil = none
	// OnDrain is called in the background when the router accepts no more connections. It may be nil.
	OnDrain func()
	// OwnNode says that the node at Index starts with the router. OnDrain stops it, and another process may then take
	// its address.
	OwnNode bool
	// Drains applies to the static engines until the index has listed its workers; nil = unknown.
	Drains Drains
	// OnDrains, if set, receives the drains of each new worker list, before the router applies or reports them.
	OnDrains func(Drains)
}

// Defaults returns the default configuration for an index.
func Defaults(index string) Config {
	return Config{
		Index:              index,
		Group:              "default",
		SessionHeader:      "X-Session-Id",
		IndexTimeout:       250 * time.Millisecond,
		TokenizeTimeout:    2 * time.Second,
		Refresh:            2 * time.Second,
		ProbeInterval:      2 * time.Second,
		ProbeTimeout:       2 * time.Second,
		BodyMemory:         96 << 20,
		ConversationMemory: 32 << 20,
	}
}

const (
	// MinBodyMemory is the least Config.BodyMemory.
	MinBodyMemory = budget.MinMemory
	listTimeout   = 10 * time.Second
)

// Core routes requests to the engines of one routing group. It is safe for concurrent use.
type Core struct {
	cfg     Config
	log     *slog.Logger
	warned  sync.Map // by message: the time.Time at which it was last logged
	seed    maphash.Seed
	created time.Time
	ctx     context.Context // ends when the core stops
	cancel  context.CancelFunc

	index     *client.Client // for queries
	reports   *client.Client // for reports, which must not share a connection with queries
	transport *upstream.Transport
	engines   *upstream.Config
	newEngine func(*url.URL) *upstream.Engine

	bodies    *budget.Memory
	fleet     atomic.Pointer[fleet.Fleet] // nil until the worker list has been read
	watcher   watcher
	tokenizer *scoring.Tokenizers
	scorer    *scoring.Scorer
	scheduler *scheduler.Scheduler
	peers     *peers.Set
	metrics   *metrics
	clients   clients
	models    modelTokens
	waits     *waits
	activity  activity
	ejected   signal
	deaths    deaths
	tenants   *tenancy.Tenants

	responses   *recent.Shared[uint64, storedResponse] // by the hash of a response's ID
	lookups     chan struct{}                          // bounds the searches for responses that are not in that map
	servedNames *recent.Shared[uint64, struct{}]       // hashes of unlisted names that an engine has served
}

// New returns a core. It does no I/O.
func New(cfg Config, log *slog.Logger) (*Core, error) {
	c := &Core{
		cfg:         cfg,
		log:         log,
		seed:        maphash.MakeSeed(),
		created:     time.Now(),
		bodies:      budget.NewWithin(cfg.BodyMemory, cfg.ProcessMemory),
		peers:       peers.New(cfg.Group, log),
		models:      modelTokens{sums: map[string]api.ModelReport{}},
		ejected:     make(signal, 1),
		tenants:     tenancy.New(cfg.Tenants),
		responses:   recent.NewShared[uint64, storedResponse](maxResponseOwners),
		lookups:     make(chan struct{}, maxLookups),
		servedNames: recent.NewShared[uint64, struct{}](maxServedNames),
		transport:   upstream.NewTransport(),
	}
	c.deaths.suspects = recent.NewShared[uint64, suspect](maxSuspects)
	c.bodies.OnLongQueue = cfg.OnLongQueue
	c.peers.Token = cfg.IndexToken
	c.watcher = watcher{core: c, relisted: make(signal, 1), sweepWanted: make(signal, 1), settled: make(chan struct{}), listed: make(chan struct{})}
	c.watcher.nextSweep.Store(new(make(chan struct{})))
	if err := c.makeIndexClients(); err != nil {
		return nil, err
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.engines = &upstream.Config{
		Transport:     c.transport,
		Key:           cfg.EngineKey,
		ProbeTimeout:  cfg.ProbeTimeout,
		Warn:          c.warn,
		RenderRefused: c.renderRefused,
		Relisted:      c.watcher.modelsChanged,
		AdaptersUsed:  func(e *upstream.Engine, names []string) { c.scheduler.EngineUsedAdapters(e, names) },
		ClientsPair:   cfg.AllowSidecarHeaders,
	}
	c.newEngine = func(u *url.URL) *upstream.Engine { return upstream.New(c.ctx, u, c.engines) }
	var dedicated []*upstream.Engine
	for _, u := range cfg.Tokenizers {
		dedicated = append(dedicated, c.newEngine(u))
	}
	c.tokenizer = scoring.NewTokenizers(dedicated, cfg.TokenizeTimeout)
	c.waits = newWaits(func() []queue.Backlog { return c.scheduler.Waiting() })
	c.metrics = newMetrics(c)
	c.scorer = scoring.New(c.ctx, scoring.Config{
		Query:     c.query,
		Tokenize:  c.tokenizer.Tokenize,
		Memory:    cfg.ConversationMemory,
		Warn:      c.warn,
		Rewritten: c.rewritten,
		HasPeers:  len(cfg.Peers) > 0,
		Announce:  c.peers.Announce,
	})
	c.peers.OnTurn = c.scorer.Learn
	c.scheduler = scheduler.New(scheduler.Config{
		ProbeInterval: cfg.ProbeInterval,
		ProbeTimeout:  cfg.ProbeTimeout,
		Peers:         c.peers,
		Log:           log,
		Warn:          c.warn,
		Returned:      c.watcher.recheck,
		HeldMemory:    c.bodies.Holdable,
		Ejected: func(reason string) {
			c.metrics.ejections.WithLabelValues(reason).Inc()
			c.ejected.send()
		},
	})
	c.peers.OnAdapter = c.scheduler.PeerUsedAdapter
	return c, nil
}

func (c *Core) makeIndexClients() (err error) {
	newClient := func(timeout time.Duration) (*client.Client, error) {
		return client.NewWithOptions(c.cfg.Index, client.Options{
			Timeout:     timeout,
			Token:       c.cfg.IndexToken,
			Role:        c.cfg.IndexRole,
			TLS:         c.cfg.IndexTLS,
			RootCAs:     c.cfg.IndexRoots,
			Spread:      !c.cfg.NoSpread,
			Zone:        c.cfg.Zone,
			MemberToken: c.cfg.MemberToken,
			HashBlocks:  prompthash.Blocks,
			Logger:      c.log,
		})
	}
	c.index, err = newClient(c.cfg.IndexTimeout)
	if err != nil {
		return err
	}
	c.watcher.registry, err = newClient(listTimeout)
	if err != nil {
		return err
	}
	c.reports, err = newClient(reportTimeout)
	return err
}

// Start begins to follow the worker list and the other routers, and to probe the engines. All of that ends when
// stop is called.
func (c *Core) Start() (stop func()) {
	var running sync.WaitGroup
	for _, loop := range []func(context.Context){c.watcher.followWorkers, c.watcher.followModels, c.watcher.sweep, c.scheduler.Supervise} {
		running.Go(func() { loop(c.ctx) })
	}
	running.Go(func() { c.peers.Follow(c.ctx, c.cfg.Peers) })
	return func() {
		c.cancel()
		running.Wait()
		c.transport.CloseIdleConnections()
		c.index.Close()
		c.watcher.registry.Close()
	}
}

func (c *Core) query(ctx context.Context, q client.Query) (*api.RankScores, error) {
	if c.activity.indexStopped.Load() {
		return nil, errIndexStopped
	}
	ctx, cancel := context.WithTimeout(ctx, 2*c.cfg.IndexTimeout)
	defer cancel()
	q.Group = c.cfg.Group
	return c.index.QueryRanks(ctx, q)
}

// NewBody returns an empty body of a declared length, which is negative if unknown.
func (c *Core) NewBody(length int64) (*budget.Body, *request.Error) { return c.bodies.NewBody(length) }

// Transport returns the connection pool to the engines.
func (c *Core) Transport() http.RoundTripper { return c.engines.Transport }

// EngineAuthorization returns the Authorization value of the configured key, or "".
func (c *Core) EngineAuthorization() string { return engineapi.Bearer(c.cfg.EngineKey) }

// Started reports whether the worker list has been read.
func (c *Core) Started() bool { return c.fleet.Load() != nil }

// warn logs each message at most every ten seconds, because most of the faults can occur on every request.
func (c *Core) warn(message string, args ...any) {
	if last, ok := c.warned.Load(message); !ok || time.Since(last.(time.Time)) > 10*time.Second {
		c.warned.Store(message, time.Now())
		c.log.Warn(message, args...)
	}
}

// Ready returns nil if a worker can receive requests.
func (c *Core) Ready() *request.Error {
	f, err := c.routable()
	if err != nil {
		return err
	}
	serving := func(t *scheduler.Target) bool { return !t.Draining }
	if !slices.ContainsFunc(f.All, serving) {
		return noEngineAmong(f.All)
	}
	reachable := func(t *scheduler.Target) bool { return serving(t) && !t.Engine.Down.Load() }
	if c.cfg.Static != nil && !slices.ContainsFunc(f.All, reachable) {
		return errEnginesDown
	}
	return nil
}

// noEngineAmong explains why none of the targets takes a request.
func noEngineAmong(targets []*scheduler.Target) *request.Error {
	if fleet.Disaggregated(targets) {
		return errDisaggregated
	}
	return errNoEngine
}

func (c *Core) routable() (*fleet.Fleet, *request.Error) {
	f := c.fleet.Load()
	switch {
	case c.cfg.Static != nil && (f == nil || len(f.All) == 0):
		return nil, errEnginesDown
	case f == nil:
		return nil, request.NewError(http.StatusServiceUnavailable, "no_workers", "the worker list has not been read yet; check --server and --token-file, and see the router's log")
	case len(f.All) == 0:
		return nil, request.NewError(http.StatusServiceUnavailable, "no_workers",
			"no worker of routing group %q has a serving URL; add one with: kvcluster register http://ENGINE:PORT", c.cfg.Group)
	}
	return f, nil
}
