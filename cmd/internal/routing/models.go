package routing

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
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
