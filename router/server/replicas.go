package server

import (
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
)

// replicas serves GET /replicas.
func (c *call) replicas() error {
	return c.respond(http.StatusOK, api.Replicas{Replicas: c.router.cluster.Replicas()})
}

// setReplicas serves POST /replicas?count=N.
func (c *call) setReplicas() error {
	params, err := c.params()
	if err != nil {
		return err
	}
	n, err := strconv.Atoi(params.Get("count"))
	if err != nil {
		return &apiError{
			status: http.StatusBadRequest,
			text:   "query parameter count: want a whole number, not " + strconv.Quote(params.Get("count")),
			field:  "count",
		}
	}
	if err := c.router.cluster.SetReplicas(c.r.Context(), n); err != nil {
		return err
	}
	return c.respond(http.StatusOK, api.Replicas{Replicas: n})
}
