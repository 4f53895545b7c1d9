package client

import (
	"context"
	"errors"

	"github.com/kvcluster/kvcluster/router/api"
)

// Routing returns what the proxies and endpoint pickers have reported.
func (c *Client) Routing(ctx context.Context) (routing api.Routing, err error) {
	err = c.Get(ctx, "/routing", nil, &routing)
	if errors.Is(err, ErrNotFound) {
		err = c.missingRoute("/routing", ErrNotFound)
	}
	return routing, err
}

// Report sends a router's report, which requires the report role.
func (c *Client) Report(ctx context.Context, report *api.RouterReport) error {
	err := c.Post(ctx, "/routing/report", report, nil)
	if errors.Is(err, ErrNotFound) {
		err = c.missingRoute("/routing/report", ErrNotFound)
	}
	return err
}
