package routing

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

const (
	// MaxHeaders is the largest size of a request's line and headers.
	MaxHeaders = 64 << 10
	// FreeHeaders is the part of a request's headers that needs no reservation.
	FreeHeaders = 16 << 10
)

// ErrHeaderMemory means that the memory for large headers is exhausted.
var ErrHeaderMemory = request.NewError(http.StatusServiceUnavailable, "headers_overloaded",
	"too many requests have headers above %d KiB; retry later, or raise --body-memory", FreeHeaders>>10)

// FrontConfig configures a Front.
type FrontConfig struct {
	// Routes extends the engines' client routes, with patterns that CheckRoutes accepts.
	Routes []string
	// Gateway says that a gateway forwards the requests. It may rewrite them after routing.
	Gateway bool
	// GatewayAuth says that the gateway has authenticated every client.
	GatewayAuth bool
}

// CheckRoutes reports the first invalid pattern of FrontConfig.Routes.
func CheckRoutes(patterns []string) error {
	_, err := parseRoutes(patterns)
	return err
}

// Front holds the rules for HTTP requests that the proxy and the picker share: which routes
// exist (routes.go), who may use them and learn what (call.go, keys.go), and their limits.
type Front struct {
	core    *Core
	cfg     FrontConfig
	extra   routeList
	keys    *recent.Shared[[sha256.Size]byte, time.Time] // when an engine accepted a key, by a digest of both
	headers *semaphore.Weighted                          // bytes beyond FreeHeaders per request
}

// NewFront returns the front of a core.
func NewFront(core *Core, cfg FrontConfig) (*Front, error) {
	extra, err := parseRoutes(cfg.Routes)
	if err != nil {
		return nil, err
	}
	return &Front{
		core:    core,
		cfg:     cfg,
		extra:   extra,
		keys:    recent.NewShared[[sha256.Size]byte, time.Time](maxKeys),
		headers: semaphore.NewWeighted(int64(core.cfg.BodyMemory / 4)),
	}, nil
}

// Refused counts a request that ends with e, and logs each reason at a bounded rate.
func (f *Front) Refused(e *request.Error, logArgs ...any) {
	reason := cmp.Or(e.Code, "unauthorized")
	if reason == request.ErrCanceled.Code {
		return
	}
	f.core.metrics.refusals.WithLabelValues(reason).Inc()
	// Stray and malformed requests stay out of the clients' results.
	if e.Status >= http.StatusInternalServerError || scan.Refusal(e.Status) || reason == codeUnknownModel {
		f.core.responded(e.Status, reason)
	}
	f.core.warn("refused a request: "+reason, append([]any{"status", e.Status}, logArgs...)...)
}

// HoldHeaders reserves memory for a request's headers of size bytes, without waiting.
func (f *Front) HoldHeaders(size int) (release func(), refusal *request.Error) {
	excess := int64(size - FreeHeaders)
	switch {
	case excess <= 0:
		return func() {}, nil
	case !f.headers.TryAcquire(excess):
		return nil, ErrHeaderMemory
	}
	return func() { f.headers.Release(excess) }, nil
}

// AwaitHeaders reserves memory for the largest headers. It takes one step, because partial
// reservations could deadlock.
func (f *Front) AwaitHeaders(ctx context.Context) (release func(), refusal *request.Error) {
	const excess = MaxHeaders - FreeHeaders
	if f.headers.Acquire(ctx, excess) != nil {
		return nil, ErrHeaderMemory
	}
	return func() { f.headers.Release(excess) }, nil
}

// Authenticate returns nil if an engine accepts a client's key or needs none.
func (f *Front) Authenticate(ctx context.Context, authorization string) *request.Error {
	fleet, refusal := f.core.routable()
	if refusal != nil {
		return refusal
	}
	return f.core.authenticate(ctx, fleet, authorization)
}

// ModelList returns the body of /v1/models for the whole fleet. The caller checks the key.
func (f *Front) ModelList() []byte {
	cards := []json.RawMessage{}
	if fleet := f.core.fleet.Load(); fleet != nil {
		for _, name := range fleet.Catalog.Names() {
			cards = append(cards, fleet.Catalog.Card(name))
		}
	}
	list, _ := json.Marshal(map[string]any{"object": "list", "data": cards}) // cards are valid JSON
	return append(list, '\n')
}
