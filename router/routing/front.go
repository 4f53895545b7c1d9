package routing

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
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
// exist (routes.go), who may use them and learn what (call.go), and their limits.
type Front struct {
	core    *Core
	cfg     FrontConfig
	extra   routeList
	keys    *recent.Shared[[sha256.Size]byte, time.Time] // when an engine last accepted a key, by a digest of the engine's URL and the key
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
	reason := reasonOf(e)
	if reason == request.ErrCanceled.Code {
		return
	}
	f.core.metrics.refusals.WithLabelValues(reason).Inc()
	// Stray and malformed requests are not counted among the clients' results, nor are expected refusals.
	if e.Status >= http.StatusInternalServerError || scan.Refusal(e.Status) && !e.Expected || reason == codeUnknownModel {
		f.core.responded(e.Status, reason)
	}
	f.core.warn("refused a request: "+reason, append([]any{"status", e.Status}, logArgs...)...)
}

func reasonOf(e *request.Error) string { return cmp.Or(e.Code, "unauthorized") }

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

// AwaitHeaders waits for the memory of the largest allowed headers. It reserves that memory in one step, because
// partial reservations could deadlock.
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

const (
	// keyTrustedFor is how long an engine's acceptance of a key is remembered.
	keyTrustedFor = 10 * time.Second
	maxKeys       = 1 << 13
)

var errKeyUnchecked = request.NewError(http.StatusServiceUnavailable, "engines_unreachable",
	"no engine responded to check the request's credentials; retry later")

// checkKey returns nil if e, or any engine if e is nil, accepts a client's key or needs none.
func (f *Front) checkKey(ctx context.Context, e *upstream.Engine, authorization string) *request.Error {
	server := ""
	if e != nil {
		server = e.URL.String()
	}
	digest := sha256.Sum256([]byte(server + "\n" + authorization))
	at, known := f.keys.Get(digest)
	if known && time.Since(at) < keyTrustedFor {
		return nil
	}
	var refusal *request.Error
	if e == nil {
		refusal = f.Authenticate(ctx, authorization)
	} else {
		refusal = f.core.authenticateAt(ctx, e, authorization)
	}
	if refusal == nil {
		f.keys.Put(digest, time.Now())
	}
	return refusal
}

func (c *Core) authenticateAt(ctx context.Context, e *upstream.Engine, authorization string) *request.Error {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.ProbeTimeout)
	defer cancel()
	err := e.API(authorization).Check(ctx, ModelsPath, nil)
	response, responded := errors.AsType[*engineapi.StatusError](err)
	switch {
	case err == nil || responded && response.Status == http.StatusNotFound: // engines check the key before the route, so a 404 means that the key passed
		return nil
	case responded && (response.Status == http.StatusUnauthorized || response.Status == http.StatusForbidden):
		return &request.Error{Status: response.Status, Body: response.Body}
	}
	return errKeyUnchecked
}

// authenticate returns nil if an engine shows its models to this client, and otherwise returns the engine's
// rejection. The router must ask an engine, because only the engines know which keys are valid.
func (c *Core) authenticate(ctx context.Context, f *fleet.Fleet, authorization string) *request.Error {
	start := int(rand.Int32())
	tries := 0
	for _, down := range []bool{false, true} {
		for i := 0; i < len(f.Engines) && tries < maxAttempts; i++ {
			if e := f.Engines[(start+i)%len(f.Engines)]; e.Down.Load() == down {
				tries++
				if refusal := c.authenticateAt(ctx, e, authorization); refusal != errKeyUnchecked {
					return refusal
				}
			}
		}
	}
	return errKeyUnchecked
}
