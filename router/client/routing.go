package client

import (
	"context"
	"errors"

	"github.com/kvcluster/kvcluster/router/api"
)

// Routing returns what the proxies and endpoint pickers have reported. A node before version 0.4
// responds with ErrNotFound.
func (c *Client) Routing(ctx context.Context) (routing api.Routing, err error) {
	err = c.Get(ctx, "/routing", nil, &routing)
	return routing, err
}

// Report sends a router's report, which requires the register role. It skips nodes before
// version 0.4, and returns ErrNotFound if it reaches no other.
func (c *Client) Report(ctx context.Context, report *api.RouterReport) (err error) {
	for range c.bases {
		if err = c.Post(ctx, "/routing/report", report, nil); !errors.Is(err, ErrNotFound) {
			return err
		}
		at := c.at.Load()
		c.at.CompareAndSwap(at, (at+1)%uint32(len(c.bases)))
		c.Close() // a load balancer may give the next connection to a newer node
	}
	return err
}
