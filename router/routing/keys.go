package routing

import (
	"context"
	"crypto/sha256"
	"errors"
	"math/rand/v2"
	"net/http"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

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
	case err == nil || responded && response.Status == http.StatusNotFound: // a key is checked before the route
		return nil
	case responded && (response.Status == http.StatusUnauthorized || response.Status == http.StatusForbidden):
		return &request.Error{Status: response.Status, Body: response.Body}
	}
	return errKeyUnchecked
}

// authenticate returns nil if an engine shows this client its models, and otherwise the
// engine's rejection. Only the engines know which keys are valid.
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
