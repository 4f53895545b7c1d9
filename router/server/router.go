package server

import (
	"cmp"
	cryptorand "crypto/rand"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/accesslog"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
	"github.com/kvcluster/kvcluster/router/server/internal/misses"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
)

// Router serves the HTTP API of one node. It is safe for concurrent use: each field is either immutable after
// New or synchronizes itself.
type Router struct {
	cfg     Config
	cluster Cluster
	log     *slog.Logger
	routes  map[string]*route // by path
	unknown route             // stands for every path that is not served
	metrics *nodeMetrics
	access  *accesslog.File // nil if disabled
	guard   *guard          // checks tokens and origins
	names   query.Names     // maps slots to ranks
	pool    *query.Pool     // searchers
	gate    *gate.QueryGate // admits queries
	calls   sync.Pool       // *call
	memory  requestMemory
	peers   peerSet                     // listed by /peers
	hints   atomic.Pointer[query.Hints] // from a peer's dump; nil = none
	shed    shedder                     // closes client connections while the node is impaired
	reports *reports.Table              // of proxies and pickers
	started time.Time
	running sync.WaitGroup // requests in progress, and the goroutines of Serve

	queryTime    atomic.Int64 // see QueryTime
	streamHealth streamHealthCache
	summaries    *surveyor // for /status and /metrics
	listings     *surveyor // for /workers
	activity     activityHistory
	matches      matchCounter
	misses       *misses.Meter
	process      uint64 // random; tells this node's matches from those of the others
	ownDigestKey string // random; for metricsID on a node without a key
}

// route holds the handlers of one path; a nil handler means that the method is not allowed. It is immutable.
type route struct {
	path      string // as in metrics and the access log
	get       func(*call) error
	post      func(*call) error
	delete    func(*call) error
	maxBody   int64 // in bytes
	uncounted bool  // not in the metrics
	stats     routeMetrics

	query          bool // its requests pass the gate before they are parsed
	explains       bool // its reads of the index are not counted as queries
	changesWorkers bool // its responses have api.CatalogHeader
}

// New returns a router for a cluster. It opens no files or ports, and cfg must be valid. Call Close after the
// last request; Run and Serve do so themselves.
func New(cfg Config, cluster Cluster, logger *slog.Logger) *Router {
	cfg.applyDefaults()
	r := &Router{
		cfg:       cfg,
		cluster:   cluster,
		log:       logger,
		routes:    map[string]*route{},
		gate:      newGate(cfg),
		started:   time.Now(),
		summaries: newSurveyor(false),
		listings:  newSurveyor(true),
		process:   rand.Uint64(),
	}
	r.pool = query.NewPool(query.PoolConfig{
		Node:        r.cluster,
		Names:       &r.names,
		NewSearcher: cluster.NewSearcher,
		Concurrency: cmp.Or(cfg.MaxConcurrentQueries, gate.SlotsPerCore*threads()),
	})
	r.memory.init(cfg.Memory)
	r.reports = reports.New(r.cluster.CutOff)
	r.misses = misses.New(cluster, r.cacheFills, r.reports.TakeModels, r.heldNow)
	r.access = accesslog.New(cfg.AccessLog)
	r.metrics = newNodeMetrics(r.collect)
	r.ownDigestKey = cryptorand.Text()
	r.guard = &guard{access: cfg.Access, log: logger}
	r.RegisterMetrics(metric.Collector(r.guard, &r.memory, gateMetrics{r.gate}, r.misses))
	for _, p := range cfg.Peers {
		r.peers.add(p)
	}
	r.mount()
	return r
}

// mount builds the route table.
func (r *Router) mount() {
	add := func(rt route) {
		if rt.maxBody == 0 {
			rt.maxBody = MaxBody
		}
		if !rt.uncounted {
			rt.stats = r.metrics.Route(rt.path, rt.get != nil, rt.post != nil)
		}
		r.routes[rt.path] = &rt
	}
	r.unknown = route{path: "unknown", stats: r.metrics.Route("unknown", false, false)}
	add(route{path: "/health", get: (*call).health})
	add(route{path: "/ready", get: (*call).ready})
	add(route{path: "/status", get: (*call).status})
	add(route{path: "/metrics", get: (*call).serveMetrics, uncounted: true})
	add(route{path: dashboardPath, get: (*call).dashboard})
	add(route{path: "/register", post: (*call).register, changesWorkers: true})
	add(route{path: "/unregister", post: (*call).unregister, changesWorkers: true})
	add(route{path: "/drain", post: (*call).drain})
	add(route{path: "/undrain", post: (*call).undrain})
	add(route{path: "/workers", get: markStale((*call).workers)})
	add(route{path: "/misses", get: markStale((*call).misses)})
	add(route{path: "/routing", get: markStale((*call).routing)})
	add(route{path: "/routing/report", post: markStale((*call).report), maxBody: api.MaxReportBody}) // so that a router leaves an isolated node
	add(route{path: "/query", post: (*call).query, maxBody: MaxQueryBody, query: true})
	add(route{path: "/query_by_hash", post: (*call).queryByHash, maxBody: MaxQueryBody, query: true})
	add(route{path: "/explain", get: (*call).explainGet, post: (*call).explainPost, maxBody: MaxQueryBody, explains: true})
	add(route{path: "/explore", post: (*call).explore, maxBody: MaxQueryBody, explains: true, uncounted: true})
	add(route{path: "/dump", get: markStale((*call).dump)})
	add(route{path: "/register_peer", post: (*call).registerPeer})
	add(route{path: "/deregister_peer", post: (*call).deregisterPeer})
	add(route{path: "/peers", get: (*call).listPeers})
	add(route{path: "/reopen_logs", post: (*call).reopenLogs})
	add(route{path: "/members", get: markStale((*call).members)})
	add(route{path: "/members/{name}", delete: (*call).removeMember})
	add(route{path: "/members/{name}/leave", post: (*call).leaveMember})
	add(route{path: "/shards", get: markStale((*call).shards)})
	add(route{path: "/replicas", get: markStale((*call).replicas), post: (*call).setReplicas})
	add(route{path: "/snapshot", post: (*call).snapshot})
	add(route{path: "/services", get: markStale((*call).services)})
	add(route{path: "/global_view", get: markStale((*call).globalView)})
	if r.cfg.TestEndpoints {
		add(route{path: "/test/pause_listener", post: (*call).pauseListener})
		add(route{path: "/test/resume_listener", post: (*call).resumeListener})
	}
}

// Handler returns the handler of the whole API.
func (r *Router) Handler() http.Handler { return http.HandlerFunc(r.serve) }

// Close closes the searchers and the access log. No request may be running.
func (r *Router) Close() error {
	r.gate.Close()
	r.pool.Close()
	r.reports.Close()
	return r.access.Close()
}
