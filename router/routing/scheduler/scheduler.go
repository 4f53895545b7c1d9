// Package scheduler owns everything about the ranks that requests change: load, health and traffic.
//
//   - choose.go lists the ranks that may take a request, and book.go books the request on the one that the policy
//     chooses. wait.go holds the request in a queue until a rank has room.
//   - ring.go and partners.go pair the ranks that can pull prefixes from each other, and pulls.go gives a booking its
//     source.
//   - supervise.go runs the probes and tests that package health needs.
//   - drain.go says how long a rank that is drained gradually keeps a conversation.
//   - identify.go keeps requests from an engine that may have restarted with another model.
//   - doubt.go notices ranks that contradict their scores, and snapshot.go reports all ranks.
//
// One mutex guards this state. Exported methods and the goroutines that they start take the mutex, other methods
// expect it to be held unless they say otherwise, and none holds it during I/O.
package scheduler

import (
	"cmp"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// keepUnlisted is how long the state of an unregistered rank is kept after its last use. A request that was routed
// with an earlier fleet may still be booked on that rank.
const keepUnlisted = time.Minute

// Key identifies a rank.
type Key = peers.Rank

// PoolUse says why a rank is believed to use a pool.
type PoolUse uint8

// The uses of a pool.
const (
	NoPool       PoolUse = iota
	PoolNamed            // the rank's registration names the pool
	PoolPresumed         // the pool is the only one of the rank's model
)

// Target is one rank of a worker in one fleet. It is immutable after Attach. The fields that every
// decision reads come first.
type Target struct {
	state     *rank
	ID        uint64 // policy.RankID
	Index     int32  // the position in Fleet.All, or unscored
	Draining  bool   // the rank gets no new conversations: it is being drained, or RoleOut is set
	Unindexed bool   // the index has no scores for the rank
	Pool      PoolUse
	StreamErr string // why the rank's event stream is dead, which makes it Unindexed; "" = the stream works
	MaxTokens int    // the engine's context length; math.MaxInt if unknown
	Engine    *upstream.Engine
	Peer      *Peer // nil if the rank cannot pull

	Key
	BlockSize      int
	Model, RankKey string
	RankHeader     string          // the value of upstream.RankHeader; "" if the engine serves only this rank
	RoleOut        string          // see upstream.Engine.OutForRole
	PoolID         api.ID          // "" unless Pool is set
	WorkerDigest   string          // see api.Worker.MetricsID
	Clears         uint64          // see api.Listener
	Period         api.DrainPeriod // of a gradual drain; see Keeps
	// EngineModel is the model name that the engine gave when the fleet was built. RecordedName is the name that
	// the engine gave when it was registered. Either is "" if it is unknown.
	EngineModel, RecordedName string
	server                    *server
}

// Replaced reports whether the engine now serves another model than the one for which the fleet offers the rank.
func (t *Target) Replaced() bool {
	if t.EngineModel == "" {
		return t.Engine.Abandoned(t.Model, t.RecordedName)
	}
	return t.EngineModel != t.Engine.BaseModel().ID
}

// Filter returns the targets that keep accepts. If it accepts all, the result is the given slice and not a copy.
func Filter(targets []*Target, keep func(*Target) bool) []*Target {
	drop := func(t *Target) bool { return !keep(t) }
	if !slices.ContainsFunc(targets, drop) {
		return targets
	}
	return slices.DeleteFunc(slices.Clone(targets), drop)
}

// rank is the mutable state behind a Target. It outlives changes of the fleet and a new registration, so that
// requests in flight keep counting.
type rank struct {
	health health.Rank // beside load, because every decision reads both
	load   policy.Load
	target *Target       // the rank's target in the current fleet; nil = the rank is not listed
	linked *Target       // the same, if it has a Peer; during link, that of the previous fleet
	used   time.Duration // when the rank left the fleet; see keepUnlisted
	joined int           // the Scheduler.fleets since which the rank's engine has been listed, and not draining

	generations, streams      int           // requests in flight; streams are the generations whose output is visible as it comes
	waitingSince              time.Duration // since when the rank has had generations in flight, or since its last test
	progress                  atomicTime    // the time of the rank's last output
	cause                     error         // the error of the rank's last failure
	generationFailed, testing bool
	traffic                   api.Counts // since the last report
	adapters                  policy.AdapterSet
	hidden                    hiddenHits
	pulls                     rankPulls
	clears                    uint64 // the Target.Clears that noteClears has seen
}

// server is the scheduler's state for one engine, which may serve several ranks.
type server struct {
	*upstream.Engine
	targets        []*Target     // none for a dedicated tokenizer
	requests       int           // in flight
	probing        chan struct{} // closed when the probe under way ends; nil = none
	probed, listed time.Duration // when the last probe began, and the last read of its models
	lastAlive      atomicTime    // the time of the engine's last output or passed probe
	identity       identity
	gauging        bool // a reading of the engine's gauges is under way
	introducing    bool // its ranks are being introduced to their partners
	pulled         pulledCounter
}

// atomicTime is a value of Scheduler.now that can be read and written without the lock.
type atomicTime struct{ atomic.Int64 }

func (t *atomicTime) get() time.Duration    { return time.Duration(t.Load()) }
func (t *atomicTime) set(now time.Duration) { t.Store(int64(now)) }

// Config configures a Scheduler. The scheduler calls these functions under its lock, so they must not block.
type Config struct {
	ProbeInterval, ProbeTimeout time.Duration
	Peers                       *peers.Set
	Log                         *slog.Logger
	Warn                        func(message string, args ...any) // logs at a bounded rate
	Ejected                     func(reason string)
	Returned                    func(*upstream.Engine) // called when an engine that was down is back in service
	HeldMemory                  func() int             // returns the bytes that waiting requests may hold
}

// Scheduler books requests on ranks, and tracks the ranks' load and health. It is safe for concurrent use.
type Scheduler struct {
	cfg   Config
	began time.Time

	mu        sync.Mutex
	balancer  policy.LoadBalancer
	targets   []*Target
	ranks     map[Key]*rank
	servers   map[*upstream.Engine]*server
	generates map[string]bool // by model: true once a rank has generated; false while only other requests were served
	traffic   api.Counts      // of all ranks
	list      shortlist

	generations uint64 // the latest Peer.generation
	introducing int    // the servers whose ranks are being introduced

	fleets  int // counts the calls of Attach
	lines   map[lineKey]*line
	waiting []*line     // the lines that may have waiting requests
	poll    *time.Timer // dispatches those lines; nil = it is not running
	gauging int         // the servers whose gauges are being read
}

// New returns a scheduler without ranks.
func New(cfg Config) *Scheduler {
	s := &Scheduler{cfg: cfg, began: time.Now(), ranks: map[Key]*rank{}, generates: map[string]bool{}, lines: map[lineKey]*line{}}
	s.list.balancer = &s.balancer
	return s
}

func (s *Scheduler) now() time.Duration { return time.Since(s.began) }

// Attach replaces the fleet, and stops the engines that have left it. The argument engines lists the targets'
// engines, and any others that should be probed, such as dedicated tokenizers.
func (s *Scheduler) Attach(targets []*Target, engines []*upstream.Engine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	s.fleets++
	servers := make(map[*upstream.Engine]*server, len(engines))
	models := map[string]bool{}
	for _, e := range engines {
		servers[e] = s.servers[e]
		if servers[e] == nil {
			servers[e] = s.newServer(e, len(engines))
		}
	}
	for e, old := range s.servers {
		old.targets = nil
		if servers[e] == nil {
			e.Stop()
		}
	}
	for _, t := range targets {
		t.server = servers[t.Engine]
		models[t.Model] = true
		s.attach(t, now)
	}
	for _, old := range s.targets {
		if old.state.target == old {
			old.state.target = nil
			old.state.used = now
		}
	}
	maps.DeleteFunc(s.ranks, func(_ Key, k *rank) bool {
		return k.target == nil && k.traffic.InFlight == 0 && now-k.used > keepUnlisted
	})
	maps.DeleteFunc(s.generates, func(model string, _ bool) bool { return !models[model] })
	maps.DeleteFunc(s.lines, func(key lineKey, _ *line) bool { return !models[key.first] || !models[key.last] })
	s.link(targets)
	s.targets = targets
	s.servers = servers
}

func (s *Scheduler) attach(t *Target, now time.Duration) {
	k := s.ranks[t.Key]
	if k == nil {
		k = new(rank)
		s.balancer.SetPeers(now, &k.load, s.cfg.Peers.Work(t.Key))
		s.ranks[t.Key] = k
	}
	was := cmp.Or(k.target, &Target{})
	t.state = k
	k.target = t
	t.server.targets = append(t.server.targets, t)
	if was.Engine != t.Engine || was.Draining {
		k.joined = s.fleets
	}
	if was.Engine != t.Engine { // the recorded faults and speed belong to another engine
		k.health = health.Rank{}
		k.generationFailed = false
		k.load.Forget()
		k.adapters.Forget()
		k.hidden = hiddenHits{}
	}
	if t.EngineModel != "" && (was.Model != t.Model || was.RecordedName != t.RecordedName) { // the index may have noticed a restart before this router
		t.Engine.Relist()
	}
	if was.Pool != t.Pool || was.PoolID != t.PoolID {
		k.load.SetPool(t.Pool == PoolPresumed)
		k.hidden = hiddenHits{} // the new pool may explain the hidden hits
	}
	if was.Engine != t.Engine || was.Peer == nil || t.Peer == nil || was.Peer.Source != t.Peer.Source {
		k.pulls = rankPulls{}
	}
	followStream(was, t)
	s.noteClears(t)
	s.logListing(was, t)
}

// logListing logs a change in why the fleet takes a rank out, or leaves it without scores.
func (s *Scheduler) logListing(was, t *Target) {
	if t.StreamErr != "" && was.StreamErr == "" { // the index already logs a warning
		s.cfg.Log.Info("worker is served without cache scores until its event stream works", "worker", t.Worker, "rank", t.Rank, "error", t.StreamErr)
	}
	before, _ := was.listedReason()
	reason, detail := t.listedReason()
	switch reason {
	case before:
	case "":
		s.cfg.Log.Info("worker is routable again", "worker", t.Worker, "rank", t.Rank)
	case api.OutDraining:
		s.cfg.Log.Info("worker is out of service", "worker", t.Worker, "rank", t.Rank, "reason", reason)
	default:
		s.cfg.Log.Warn("worker is out of service", "worker", t.Worker, "rank", t.Rank, "reason", reason, "error", detail)
	}
}

// listedReason returns why the fleet takes the rank out, or "".
func (t *Target) listedReason() (reason, detail string) {
	switch {
	case t.RoleOut != "":
		return t.RoleOut, api.DisaggregationAdvice
	case t.Draining:
		return api.OutDraining, t.StreamErr
	}
	return "", ""
}
