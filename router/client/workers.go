package client

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
)

// Workers lists the registered workers. It retries as Query does.
func (c *Client) Workers(ctx context.Context) ([]api.Worker, error) {
	var workers []api.Worker
	err := c.do(ctx, call{method: http.MethodGet, path: "/workers", readOnly: true}, &workers)
	return workers, err
}

// Registration describes one rank of a worker.
type Registration struct {
	Instance  api.ID `json:"instance_id"`
	Model     string `json:"model_name"`
	Group     string `json:"routing_group,omitempty"` // "" = default
	BlockSize uint32 `json:"block_size"`
	Rank      uint32 `json:"dp_rank"`
	api.Registration
}

// Register adds one rank. It is idempotent: created is false if an identical registration
// exists. A different registration of the same rank is an *Error with status 409.
// With NoFullReports, an older cluster gives ErrUnsupported and registers nothing.
func (c *Client) Register(ctx context.Context, r Registration) (created bool, err error) {
	if r.NoFullReports {
		if err := c.RequireFeature(ctx, api.FeatureNoFullReports); err != nil {
			return false, err
		}
	}
	err = c.Post(ctx, "/register", r, nil)
	var refused *Error
	if !errors.As(err, &refused) || refused.Status != http.StatusConflict {
		return err == nil, err
	}
	if r.Group == "" {
		r.Group = "default"
	}
	workers, _ := c.Workers(ctx) // without the list, the conflict stands
	for _, w := range workers {
		l, ok := w.Listeners[strconv.FormatUint(uint64(r.Rank), 10)]
		if ok && r == (Registration{w.Instance, w.Model, w.Group, w.BlockSize, r.Rank, l.Registration}) {
			return false, nil
		}
	}
	return false, err
}

// Unregister removes all ranks of a worker. It returns once no query sees the worker's blocks.
func (c *Client) Unregister(ctx context.Context, instance api.ID, model string) error {
	return c.Post(ctx, "/unregister", map[string]any{"instance_id": instance, "model_name": model}, nil)
}
