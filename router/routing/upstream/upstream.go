// Package upstream holds what a router knows about an engine's HTTP server, and makes the calls that find it out:
// model lists, health probes and tests. It takes no lock, and decides nothing about requests.
package upstream

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

// RankHeader selects the data-parallel rank in vLLM and SGLang.
const RankHeader = "X-Data-Parallel-Rank"

// generateTimeouts is the number of probe timeouts given to a call that generates a token.
const generateTimeouts = 15

// Config is shared by all engines.
type Config struct {
	Transport     http.RoundTripper
	Key           func() string // for the router's own calls; nil = none
	ProbeTimeout  time.Duration
	Warn          func(message string, args ...any)
	RenderRefused func(path string, engine *url.URL) // optional
	Relisted      func(e *Engine, first bool)        // the engine's model list or role has changed
	AdaptersUsed  func(e *Engine, names []string)    // the adapters that any client has used lately; the latest is last
	ClientsPair   bool                               // clients may name a prefill engine to a sidecar
}

// Engine is one HTTP server, which may serve several ranks. An Engine persists across refreshes of the fleet, and
// is safe for concurrent use.
type Engine struct {
	URL          *url.URL
	Context      context.Context // ends when the engine leaves the fleet
	Stop         context.CancelFunc
	Down         atomic.Bool   // the last probe failed, or a connection has failed since
	Frozen       atomic.Bool   // the last probe timed out
	StatesCached atomic.Bool   // a response has stated its cached tokens
	EarlyMisses  atomic.Uint64 // prompt tokens of the predicted misses before StatesCached was set
	Ranks        atomic.Uint32 // the number of data-parallel ranks that the server fronts; 0 = unknown

	cfg     *Config
	cards   atomic.Pointer[[]engineapi.Model]
	address atomic.Pointer[netip.AddrPort]
	listing atomic.Bool
	// For an engine with request.SlowHealth: the engine lacks /ready, a call of /health is under way, and the last
	// such call failed.
	noReady, checkingHealth, healthFailed atomic.Bool
	// For an engine with request.MaySleep: the engine lacks /is_sleeping, and it has not run a step since it
	// slept.
	neverSleeps, slept atomic.Bool
	// A sidecar may answer /health for a dead engine. Two signs reveal a sidecar: /health has another Server
	// header than the model list, or a gateway's error came in place of the list.
	listServer       atomic.Pointer[string]
	listGatewayError atomic.Bool
	// For an engine with request.ReportsRole. The role is cached and not polled, because /server_info waits for
	// the engine's scheduler.
	outForRole atomic.Pointer[string]
	roleKnown  atomic.Bool
	versioned  atomic.Uint32 // the request.Dialect of the engine's version; 0 = not read yet
	adapters   adapterFacts
	names      names
}

// New returns an engine. It does no I/O.
func New(ctx context.Context, u *url.URL, cfg *Config) *Engine {
	e := &Engine{URL: u, cfg: cfg}
	e.setAddress(u.Host)
	trace := &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) { e.setAddress(info.Conn.RemoteAddr().String()) }}
	e.Context, e.Stop = context.WithCancel(httptrace.WithClientTrace(ctx, trace))
	return e
}

func (e *Engine) setAddress(text string) {
	if address, err := netip.ParseAddrPort(text); err == nil {
		e.address.Store(&address)
	}
}

// Address returns the destination for a gateway. It is nil until a host name has been resolved.
func (e *Engine) Address() *netip.AddrPort { return e.address.Load() }

// ownAPI returns a client for the router's own calls.
func (e *Engine) ownAPI() engineapi.Engine { return e.API(engineapi.Bearer(e.cfg.Key)) }

// API returns a client that sends an Authorization value.
func (e *Engine) API(authorization string) engineapi.Engine {
	return engineapi.Engine{URL: e.URL, Authorization: authorization, Transport: e.cfg.Transport, RenderRefused: e.cfg.RenderRefused}
}

// Models returns the last model list, which must not be modified.
func (e *Engine) Models() []engineapi.Model {
	if cards := e.cards.Load(); cards != nil {
		return *cards
	}
	return nil
}

// SetModels replaces the model list.
func (e *Engine) SetModels(cards []engineapi.Model) { e.cards.Store(&cards) }

// Lists reports whether the model list has a name.
func (e *Engine) Lists(name string) bool {
	return slices.ContainsFunc(e.Models(), func(m engineapi.Model) bool { return m.ID == name })
}

// BaseModel returns the first listed model that is not an adapter.
func (e *Engine) BaseModel() engineapi.Model {
	for _, m := range e.Models() {
		if m.Parent == "" {
			return m
		}
	}
	return engineapi.Model{}
}

// Dialect returns the engine's traits.
func (e *Engine) Dialect() request.Dialect {
	d := request.DialectOf(e.BaseModel().Owner)
	if d == request.SGLang {
		return cmp.Or(request.Dialect(e.versioned.Load()), d)
	}
	return d
}

// Relist runs List in the background, unless that is under way, and then reads which adapters the engine has used.
// The adapters come last because requests wait for List, which slow metrics must not delay.
func (e *Engine) Relist() {
	if e.listing.CompareAndSwap(false, true) {
		go func() {
			e.List()
			e.listing.Store(false)
			e.readAdapters()
		}()
	}
}

// List reads the model list, and the role unless it is known.
func (e *Engine) List() {
	if e.ListModels() == nil {
		ctx, cancel := context.WithTimeout(e.Context, 2*e.cfg.ProbeTimeout)
		defer cancel()
		e.readRole(ctx)
	}
}

// ListModels reads the model list. After an error, the engine keeps its last list.
func (e *Engine) ListModels() error {
	ctx, cancel := context.WithTimeout(e.Context, 2*e.cfg.ProbeTimeout)
	defer cancel()
	cards, err := e.models(ctx)
	if err == nil {
		cards, err = e.underOwnName(ctx, cards)
	}
	if err != nil {
		if e.Context.Err() == nil && !errors.Is(err, engineapi.ErrNoResponse) { // the health probe already reports an engine that does not respond
			message := "cannot list an engine's models; its LoRA adapters may be unroutable"
			if status := engineapi.StatusOf(err); status == http.StatusUnauthorized || status == http.StatusForbidden {
				message += "; check --engine-key-file"
			}
			e.cfg.Warn(message, "error", err)
		}
		return err
	}
	before := e.Models()
	changed := !slices.EqualFunc(before, cards, routedAlike)
	if changed {
		e.rememberNames(before)
	}
	e.SetModels(cards)
	e.notePaths(cards)
	if changed {
		e.cfg.Relisted(e, len(before) == 0)
	}
	return nil
}

// routedAlike reports whether two entries of a model list agree in the fields that decide routing.
func routedAlike(a, b engineapi.Model) bool {
	sameModel := a.ID == b.ID && a.Parent == b.Parent
	return sameModel && a.Owner == b.Owner && a.MaxTokens == b.MaxTokens
}

func (e *Engine) models(ctx context.Context) ([]engineapi.Model, error) {
	server := e.ownAPI()
	server.Server = new(string)
	cards, err := server.Models(ctx)
	if status := engineapi.StatusOf(err); status == http.StatusBadGateway || status == http.StatusServiceUnavailable {
		e.listGatewayError.Store(true)
	} else if !Unhealthy(err) {
		e.listServer.Store(server.Server)
		e.listGatewayError.Store(false)
	}
	return cards, err
}

// OutForRole returns api.OutPrefillOnly or api.OutDecodeOnly if the engine refuses whole requests, or "".
func (e *Engine) OutForRole() string { return *cmp.Or(e.outForRole.Load(), new(string)) }

// DoubtRole makes the next List read the role again.
func (e *Engine) DoubtRole() { e.roleKnown.Store(false) }

// readRole reads whether the engine runs only prefill or only decode. An engine that is out of service for its
// role is asked every time, because it gets no requests that would reveal a change.
func (e *Engine) readRole(ctx context.Context) {
	out := ""
	if e.Dialect().Has(request.ReportsRole) {
		if e.roleKnown.Load() {
			return
		}
		settings, err := e.ownAPI().Settings(ctx)
		if Unhealthy(err) {
			return
		}
		e.adopt(settings)
		out = outageOf(settings.Role, e.cfg.ClientsPair)
		e.roleKnown.Store(out == "")
	}
	before := e.outForRole.Swap(&out)
	if out != *cmp.Or(before, new(string)) {
		e.cfg.Relisted(e, false)
	}
}

// outageOf returns why an engine with a role is out of service, or "". SGLang refuses whole requests in either
// role, but its decode engine can serve clients that are allowed to name a prefill engine. vLLM serves whole
// requests in any role, and reports none.
func outageOf(role string, clientsPair bool) string {
	switch {
	case role == api.RolePrefill:
		return api.OutPrefillOnly
	case role == api.RoleDecode && !clientsPair:
		return api.OutDecodeOnly
	}
	return ""
}

func (e *Engine) adopt(settings engineapi.Settings) {
	e.adapters.slots.Store(int32(min(settings.AdapterSlots, math.MaxInt32)))
	e.adapters.baseSlot.Store(true) // only SGLang has these settings
	before := e.Dialect()
	first := e.versioned.Swap(uint32(request.DialectOfSGLang(settings.Version))) == 0
	if e.Dialect() != before {
		e.cfg.Relisted(e, first)
	}
}

// Probe returns nil if the server is healthy, and sets Down and Frozen.
//
// A server with a slow /health and no /ready is probed by its model list. A thorough probe then also starts a call
// of /health in the background, and later probes return that call's result.
func (e *Engine) Probe(thorough bool) error {
	err := e.probe(thorough)
	if !Unhealthy(err) {
		err = nil
	} else {
		e.DoubtRole() // the engine may be restarting
		e.doubtOwnName()
	}
	if errors.Is(err, syscall.ECONNREFUSED) { // the next process begins with an empty cache
		e.adapters.paths.Store(nil)
	}
	e.Down.Store(err != nil)
	e.Frozen.Store(errors.Is(err, context.DeadlineExceeded))
	return err
}

func (e *Engine) probe(thorough bool) error {
	if !e.Dialect().Has(request.SlowHealth) {
		if err := e.checkHealth(); Unhealthy(err) {
			e.neverSleeps.Store(false) // the engine may be restarting
			return err
		}
		return e.checkAwake()
	}
	if !e.noReady.Load() {
		err := e.check("/ready", 1)
		if status := engineapi.StatusOf(err); status != http.StatusNotFound && status != http.StatusUnauthorized {
			return err
		}
		e.noReady.Store(true)
	}
	if (thorough || e.healthFailed.Load()) && e.checkingHealth.CompareAndSwap(false, true) {
		go func() {
			defer e.checkingHealth.Store(false)
			e.healthFailed.Store(Unhealthy(e.check("/health", generateTimeouts)))
		}()
	}
	if err := e.check("/v1/models", 1); Unhealthy(err) || !e.healthFailed.Load() {
		return err
	}
	return errors.New("GET /health failed")
}

// checkHealth calls /health. If a sidecar may have answered in the engine's place, checkHealth also reads the
// model list, which a sidecar passes on to the engine.
func (e *Engine) checkHealth() error {
	ctx, cancel := context.WithTimeout(e.Context, e.cfg.ProbeTimeout)
	defer cancel()
	server := e.ownAPI()
	server.Server = new(string)
	err := server.Check(ctx, "/health", nil)
	sidecar := e.listGatewayError.Load() || *cmp.Or(e.listServer.Load(), server.Server) != *server.Server
	if sidecar && !Unhealthy(err) {
		_, err = e.models(ctx)
	}
	return err
}

// sleepTimeoutDivisor shortens the probe timeout for /is_sleeping. That route waits for the engine's current step,
// so only a busy engine is slow to respond, and a busy engine is awake. A request may be waiting for the probe.
const sleepTimeoutDivisor = 16

var errSleeping = errors.New("the engine sleeps; wake it with POST /wake_up")

// checkAwake fails while the engine sleeps. Once the engine has woken, checkAwake has it run a step, which
// publishes that its cache is empty. Only an explicit answer of the engine takes it out of service for sleep, or
// brings it back.
func (e *Engine) checkAwake() error {
	if !e.Dialect().Has(request.MaySleep) || e.neverSleeps.Load() {
		return nil
	}
	timeout := e.cfg.ProbeTimeout
	if !e.slept.Load() {
		timeout /= sleepTimeoutDivisor
	}
	ctx, cancel := context.WithTimeout(e.Context, timeout)
	defer cancel()
	sleeping, maySleep, err := e.ownAPI().Sleeping(ctx)
	switch {
	case Unhealthy(err) && e.slept.Load(): // the engine is waking, or its ranks disagree
		return errSleeping
	case Unhealthy(err):
	case !maySleep:
		e.slept.Store(false)
		e.neverSleeps.Store(true)
	case sleeping:
		e.slept.Store(true)
		return errSleeping
	case e.slept.Load():
		e.runStep()
		e.slept.Store(false)
	}
	return nil
}

// Asleep reports whether the engine sleeps, or has yet to publish the loss of its cache.
func (e *Engine) Asleep() bool { return e.slept.Load() }

// runStep has each rank run a step, because each rank has its own event publisher. If a test fails, the rank's
// first request causes the step instead.
func (e *Engine) runStep() {
	ranks := int(e.Ranks.Load())
	if ranks <= 1 {
		_ = e.Test("", "")
		return
	}
	var tests sync.WaitGroup
	for rank := range ranks {
		tests.Go(func() { _ = e.Test("", strconv.Itoa(rank)) })
	}
	tests.Wait()
}

func (e *Engine) check(path string, timeouts time.Duration) error {
	ctx, cancel := context.WithTimeout(e.Context, timeouts*e.cfg.ProbeTimeout)
	defer cancel()
	return e.ownAPI().Check(ctx, path, nil)
}

// Unhealthy reports whether an error suggests a sick engine. A 4xx status does not: an engine that lacks the route
// or refuses our key is still alive.
func Unhealthy(err error) bool {
	status := engineapi.StatusOf(err)
	return err != nil && (status == 0 || status >= http.StatusInternalServerError)
}

// Test asks a rank to generate one token. An error status is returned as an engineapi.StatusError, even if it
// appears only in the body.
func (e *Engine) Test(model, rankHeader string) error {
	ctx, cancel := context.WithTimeout(e.Context, generateTimeouts*e.cfg.ProbeTimeout)
	defer cancel()
	server := e.ownAPI()
	if rankHeader != "" {
		server.Header = http.Header{RankHeader: {rankHeader}}
	}
	body := map[string]any{"model": cmp.Or(e.BaseModel().ID, model), "prompt": "a", "max_tokens": 1}
	text, err := server.Fetch(ctx, request.CompletionsPath, body)
	var s scan.Response
	s.Write(text)
	if status := cmp.Or(s.Status, engineapi.StatusOf(err)); status != 0 {
		return &engineapi.StatusError{Status: status}
	}
	return err
}

// minMetricsGap is the least time between two reads of an engine's metrics. Responses with 404 can make Relist run
// much more often than that.
const minMetricsGap = 5 * time.Second

// adapterFacts is what an engine has said about its adapters.
type adapterFacts struct {
	slots    atomic.Int32
	baseSlot atomic.Bool // see policy.AdapterSlots
	upToDate atomic.Bool // this router has sent no request for an adapter since the last read
	read     atomic.Pointer[time.Time]
	lastUse  atomic.Pointer[map[string]float64]     // AdapterUse.Last at that read
	paths    atomic.Pointer[engineapi.AdapterPaths] // immutable
	movedAt  atomic.Pointer[time.Time]              // when a name last came from another path
}

// AdapterSlots returns the capacity of each rank for adapters.
func (e *Engine) AdapterSlots() policy.AdapterSlots {
	return policy.AdapterSlots{Total: int(e.adapters.slots.Load()), Base: e.adapters.baseSlot.Load()}
}

// reportMoveFor is how long a moved adapter is reported. The index keeps the doubt, and this outlasts its failovers.
const reportMoveFor = 30 * time.Second

// notePaths records where the adapters of a model list come from.
func (e *Engine) notePaths(cards []engineapi.Model) {
	paths := maps.Clone(*cmp.Or(e.adapters.paths.Load(), &engineapi.AdapterPaths{}))
	if paths.Update(cards) {
		e.adapters.movedAt.Store(new(time.Now()))
	}
	e.adapters.paths.Store(&paths)
}

// AdapterMoved reports whether the engine has just loaded an adapter's name from another path.
func (e *Engine) AdapterMoved() bool {
	at := e.adapters.movedAt.Load()
	return at != nil && time.Since(*at) < reportMoveFor
}

// NoteAdapterRequest makes a later Relist read the engine's use of adapters again.
func (e *Engine) NoteAdapterRequest() { e.adapters.upToDate.Store(false) }

// readAdapters reads from the engine's metrics which adapters any client has used since the last read, and passes
// them to Config.AdaptersUsed. After a failure, the router still knows its own requests.
func (e *Engine) readAdapters() {
	facts := &e.adapters
	listed := map[string]bool{}
	for _, m := range e.Models() {
		if m.Parent != "" {
			listed[m.ID] = true
		}
	}
	if len(listed) == 0 || !e.Dialect().Has(request.AdapterMetric) {
		return
	}
	if read := facts.read.Load(); read != nil && time.Since(*read) < minMetricsGap {
		return
	}
	if facts.upToDate.Swap(true) {
		return
	}
	facts.read.Store(new(time.Now()))
	ctx, cancel := context.WithTimeout(e.Context, 2*e.cfg.ProbeTimeout)
	defer cancel()
	use, err := e.ownAPI().AdapterUse(ctx, listed)
	if err != nil {
		return
	}
	facts.slots.Store(int32(use.Slots))
	facts.baseSlot.Store(false)
	before := *cmp.Or(facts.lastUse.Swap(&use.Last), new(map[string]float64))
	used := slices.SortedFunc(maps.Keys(use.Last), func(a, b string) int { return cmp.Compare(use.Last[a], use.Last[b]) })
	e.cfg.AdaptersUsed(e, slices.DeleteFunc(used, func(name string) bool { return use.Last[name] == before[name] }))
}
