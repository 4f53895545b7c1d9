package client

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
)

// Drain makes a worker unroutable on behalf of api.ByOperator or api.ByDiscovery. The worker keeps
// its blocks and streams. Drain is idempotent. It returns ErrNotFound for an unknown worker.
func (c *Client) Drain(ctx context.Context, instance api.ID, by string) (api.Drain, error) {
	return c.changeDrain(ctx, "/drain", instance, by)
}

// Undrain undoes one party's Drain. The worker is routable once no party drains it.
func (c *Client) Undrain(ctx context.Context, instance api.ID, by string) (api.Drain, error) {
	return c.changeDrain(ctx, "/undrain", instance, by)
}

func (c *Client) changeDrain(ctx context.Context, path string, instance api.ID, by string) (state api.Drain, err error) {
	err = c.Post(ctx, path, map[string]any{"instance_id": instance, "by": by}, &state)
	// A caller must not take a missing route for a missing worker.
	if e, ok := errors.AsType[*Error](err); ok && e.Status == http.StatusNotFound && !strings.HasPrefix(e.Text, "instance ") {
		err = c.missingRoute(path, ErrRefused)
	}
	return state, err
}
