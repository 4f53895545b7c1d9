package routing

import (
	"context"
	"crypto/sha256"
	"errors"
	"math"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/recent"
)

const (
	// keyTrustedFor is how long an engine's acceptance of a key is remembered.
	keyTrustedFor = 10 * time.Second
	maxKeys       = 1 << 13
)

var errKeyUnchecked = Errorf(http.StatusServiceUnavailable, "engines_unreachable", "no engine responded to check the request's credentials; retry later")

// keyCache remembers when engines accepted keys, by a digest of both.
type keyCache struct {
	mu       sync.Mutex
	accepted *recent.Map[[sha256.Size]byte, time.Time]
}

func newKeyCache() *keyCache {
	return &keyCache{accepted: recent.New[[sha256.Size]byte, time.Time](maxKeys)}
}

// checkKey returns nil if e, or any engine if e is nil, accepts a client's key or needs none.
func (f *Front) checkKey(ctx context.Context, e *engine, authorization string) *Error {
	server := ""
	if e != nil {
		server = e.url.String()
	}
	digest := sha256.Sum256([]byte(server + "\n" + authorization))
	f.keys.mu.Lock()
	at, known := f.keys.accepted.Get(digest)
	f.keys.mu.Unlock()
	if known && time.Since(at) < keyTrustedFor {
		return nil
	}
	var refusal *Error
	if e == nil {
		refusal = f.Authenticate(ctx, authorization)
	} else {
		refusal = f.core.authenticateAt(ctx, e, authorization)
	}
	if refusal != nil {
		return refusal
	}
	f.keys.mu.Lock()
	defer f.keys.mu.Unlock()
	f.keys.accepted.Put(digest, time.Now())
	return nil
}

func (c *Core) authenticateAt(ctx context.Context, e *engine, authorization string) *Error {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.ProbeTimeout)
	defer cancel()
	err := c.api(e, authorization).Check(ctx, ModelsPath, nil)
	response, responded := errors.AsType[*engineapi.StatusError](err)
	switch {
	case err == nil || responded && response.Status == http.StatusNotFound: // a key is checked before the route
		return nil
	case responded && (response.Status == http.StatusUnauthorized || response.Status == http.StatusForbidden):
		return &Error{Status: response.Status, Body: response.Body}
	}
	return errKeyUnchecked
}

// authenticate returns nil if an engine shows this client its models, and otherwise the
// engine's rejection. Only the engines know which keys are valid.
func (c *Core) authenticate(ctx context.Context, f *fleet, authorization string) *Error {
	var tried []*engine
	for range maxAttempts {
		e := c.anyEngine(f, tried)
		if e == nil {
			break
		}
		tried = append(tried, e)
		if refusal := c.authenticateAt(ctx, e, authorization); refusal != errKeyUnchecked {
			return refusal
		}
	}
	return errKeyUnchecked
}

// anyEngine returns one of the healthiest engines that were not tried, or nil.
func (c *Core) anyEngine(f *fleet, tried []*engine) (best *engine) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now, start := c.now(), int(c.turn.Add(1)&math.MaxInt32)
	for i := range f.servers {
		e := f.servers[(start+i)%len(f.servers)]
		if slices.Contains(tried, e) || best != nil && best.health.standing(now) <= e.health.standing(now) {
			continue
		}
		if best = e; e.health.standing(now) == inService {
			break
		}
	}
	return best
}
