// Package upstream holds what a router knows about an engine's HTTP server, and makes the calls that find it out:
// model lists, health probes and tests. It takes no lock, and decides nothing about requests.
package upstream

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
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
	Relisted      func(e *Engine, first bool)        // the engine's model list, role or ability to pull has changed
	AdaptersUsed  func(e *Engine, names []string)    // the adapters that any client has used lately; the latest is last
	ClientsPair   bool                               // clients may name a prefill engine to a sidecar
}

// Engine is one HTTP server, which may serve several ranks. An Engine persists across refreshes of the fleet, and
// is safe for concurrent use.
type Engine struct {
	URL     *url.URL
	Context context.Context // ends when the engine leaves the fleet
	Stop    context.CancelFunc
	Down    atomic.Bool   // the last probe failed, or a connection has failed since
	Frozen  atomic.Bool   // the last probe timed out
	Ranks   atomic.Uint32 // the number of data-parallel ranks that the server fronts; 0 = unknown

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
	pulls      pullFacts
	names      names
	usage      sync.Map // of *Usage, by the path of an API
}

// Usage is what an engine's responses in one API have shown. vLLM states its cached tokens in the Responses API even
// if it does not in the others.
type Usage struct {
	StatesCached atomic.Bool   // a response has stated its cached tokens
	EarlyMisses  atomic.Uint64 // prompt tokens of the predicted misses before StatesCached was set
}

// Usage returns the record of an API, whose path comes from request.Classify.
func (e *Engine) Usage(path string) *Usage {
	usage, known := e.usage.Load(path)
	if !known {
		usage, _ = e.usage.LoadOrStore(path, new(Usage))
	}
	return usage.(*Usage)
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

// Relist runs List in the background, unless that is under way, and then reads the engine's adapters and tiers.
// Those come last because requests wait for List, which slow metrics must not delay.
func (e *Engine) Relist() {
	if e.listing.CompareAndSwap(false, true) {
		go func() {
			e.List()
			e.listing.Store(false)
			e.readAdapters()
			e.readPulls()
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
	sameModel := a.ID == b.ID && a.Parent == b.Parent && a.Root == b.Root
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
