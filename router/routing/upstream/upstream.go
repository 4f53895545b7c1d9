// Package upstream holds what a router knows about an engine's HTTP server, and makes the calls
// that find it out. It takes no lock, and decides nothing about requests.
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
	Relisted      func(e *Engine, first bool)        // its model list or its role has changed
	AdaptersUsed  func(e *Engine, names []string)    // lately, by any client; the latest is last
	ClientsPair   bool                               // clients may name a prefill engine to a sidecar
}

// Engine is one HTTP server. It persists across refreshes of the fleet, and is safe for concurrent use.
type Engine struct {
	URL          *url.URL
	Context      context.Context // ends when it leaves the fleet
	Stop         context.CancelFunc
	Down         atomic.Bool   // its last probe failed, or a connection since
	Frozen       atomic.Bool   // its last probe timed out
	StatesCached atomic.Bool   // a response has stated its cached tokens
	EarlyMisses  atomic.Uint64 // prompt tokens of the predicted misses before that
	Ranks        atomic.Uint32 // the data-parallel ranks that it serves; 0 = unknown

	cfg     *Config
	cards   atomic.Pointer[[]engineapi.Model]
	address atomic.Pointer[netip.AddrPort]
	listing atomic.Bool
	// For request.SlowHealth: it lacks /ready, a call of its /health is under way, and that failed last time.
	noReady, checkingHealth, healthFailed atomic.Bool
	// For request.MaySleep: it lacks the route, and it has not run a step since it slept.
	neverSleeps, slept atomic.Bool
	// A sidecar may respond to /health for a dead engine. It shows by a Server header that differs from
	// that of the model list, or by a gateway's error in place of the list.
	listServer       atomic.Pointer[string]
	listGatewayError atomic.Bool
	// For request.ReportsRole. /server_info waits for the engine's scheduler, so it is not polled.
	outForRole atomic.Pointer[string]
	roleKnown  atomic.Bool
	versioned  atomic.Uint32 // the dialect of its version; 0 = not read yet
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

// Relist runs List in the background, unless it already does, and then reads the use of adapters.
// Requests wait for List, so slow metrics must not hold it up.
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

// ListModels reads the model list. After an error, the engine keeps its last one.
func (e *Engine) ListModels() error {
	ctx, cancel := context.WithTimeout(e.Context, 2*e.cfg.ProbeTimeout)
	defer cancel()
	cards, err := e.models(ctx)
	if err == nil {
		cards, err = e.underOwnName(ctx, cards)
	}
	if err != nil {
		if e.Context.Err() == nil && !errors.Is(err, engineapi.ErrNoResponse) { // the probe reports that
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

// readRole keeps asking an engine that has a role, because no request would reveal a change.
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

// outageOf returns why an engine that reports a role is out of service, or "". SGLang refuses whole requests in either
// role, but a decode engine can serve clients that may name its prefill engine. vLLM serves them, and reports no role.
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

// Probe returns nil if the server is healthy, and sets Down and Frozen. For a server with a slow
// /health and no /ready, a thorough probe also starts that call, whose result later probes return.
func (e *Engine) Probe(thorough bool) error {
	err := e.probe(thorough)
	if !Unhealthy(err) {
		err = nil
	} else {
		e.DoubtRole() // it may be restarting
		e.names.own.Store(nil)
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
			e.neverSleeps.Store(false) // it may be restarting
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

// checkHealth also reads the model list if a sidecar may have responded, since it passes that on.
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

// sleepTimeoutDivisor shortens the probe timeout for /is_sleeping. That route waits for the engine's
// step, so only a busy engine is slow to respond, and a request may be waiting for the probe.
const sleepTimeoutDivisor = 16

var errSleeping = errors.New("the engine sleeps; wake it with POST /wake_up")

// checkAwake fails while the engine sleeps. Afterwards it has the engine run a step, which publishes
// that its cache is empty. Only the engine's own word takes it out of service, or brings it back.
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
	case Unhealthy(err) && e.slept.Load(): // it is waking, or its ranks disagree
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

// runStep has each rank run a step, because each has its own publisher. After a failure, its first request does that.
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

// Unhealthy accepts a 4xx status: an engine without the route or our key is still alive.
func Unhealthy(err error) bool {
	status := engineapi.StatusOf(err)
	return err != nil && (status == 0 || status >= http.StatusInternalServerError)
}

// Test asks a rank for one token. An error status, also one in the body, is an engineapi.StatusError.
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

// minMetricsGap separates two reads of an engine's metrics. Responses with 404 can make Relist run much more often.
const minMetricsGap = 5 * time.Second

// adapterFacts is what an engine has said about its adapters.
type adapterFacts struct {
	slots    atomic.Int32
	baseSlot atomic.Bool // see policy.AdapterSlots
	upToDate atomic.Bool // this router has sent no request for an adapter since the last read
	read     atomic.Pointer[time.Time]
	lastUse  atomic.Pointer[map[string]float64]     // at that read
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

// readAdapters reports the adapters that the engine has used since the last read, for any client.
// A failure leaves the router with what it knows of its own requests.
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
