package router

import (
	"context"
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
)

// Replicator is implemented by a Cluster whose replication factor can change.
type Replicator interface {
	Replicas() int
	// SetReplicas returns when the change is committed, before replicas have moved. A refusal
	// wraps catalog.ErrConflict.
	SetReplicas(ctx context.Context, n int) error
}

// replicas serves GET /replicas.
func (c *call) replicas() error {
	out := api.Replicas{Replicas: 1}
	if r, ok := c.router.cluster.(Replicator); ok {
		out.Replicas = r.Replicas()
	}
	return c.respond(http.StatusOK, out)
}

// setReplicas serves POST /replicas?count=N.
func (c *call) setReplicas() error {
	params, err := c.params()
	if err != nil {
		return err
	}
	n, err := strconv.Atoi(params.Get("count"))
	if err != nil {
		return &apiError{status: http.StatusBadRequest, text: "query parameter count: want a whole number, not " + strconv.Quote(params.Get("count")), field: "count"}
	}
	r, ok := c.router.cluster.(Replicator)
	if !ok {
		return &apiError{status: http.StatusConflict, text: "a standalone node has one replica; start it with --data to form a cluster"}
	}
	if err := r.SetReplicas(c.r.Context(), n); err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.Replicas{Replicas: n})
}
