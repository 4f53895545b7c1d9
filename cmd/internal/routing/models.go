package routing

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/cmd/internal/engineapi"
)

// modelCards returns the entries of /v1/models for the whole fleet, with the engines' details.
func (c *Core) modelCards() (cards []json.RawMessage) {
	f := c.fleet.Load()
	if f == nil {
		return nil
	}
	for _, name := range f.catalog.names() {
		cards = append(cards, f.catalog.card(name))
	}
	return cards
}

// unknownModel gives a client that the engines reject the same response as for a known model.
func (c *Core) unknownModel(ctx context.Context, f *fleet, name, authorization string) *Error {
	if err := c.authenticate(ctx, f, authorization); err != nil {
		return err
	}
	return Errorf(http.StatusNotFound, "model_not_found", "no worker serves model %.200q; available models: %.1000s", name, strings.Join(f.catalog.names(), ", "))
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
		call, cancel := context.WithTimeout(ctx, c.cfg.ProbeTimeout)
		err := c.api(e, authorization).Check(call, "/v1/models", nil)
		cancel()
		response, responded := errors.AsType[*engineapi.StatusError](err)
		switch {
		case err == nil || responded && response.Status == http.StatusNotFound: // a key is checked before the route
			return nil
		case responded && (response.Status == http.StatusUnauthorized || response.Status == http.StatusForbidden):
			return &Error{Status: response.Status, Body: response.Body}
		}
	}
	return Errorf(http.StatusServiceUnavailable, "engines_unreachable", "no engine responded to check the request's credentials; retry later")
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
