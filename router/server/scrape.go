package server

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/router/server/internal/metrics"
)

// serveMetrics serves GET /metrics.
func (c *call) serveMetrics() error {
	c.code = http.StatusOK
	c.router.metrics.ServeHTTP(c.w, c.r)
	return nil
}

// collect reads the state of the node for /metrics.
func (r *Router) collect(e metrics.Emitter) {
	r.names.Prune(r.cluster.View())
	node := r.cluster.Status()
	r.collectStatus(e, &node)
	e.Node(&metrics.Node{
		Name:        node.Node,
		Members:     r.describeMembers(),
		Backlogs:    r.describeBacklogs(),
		Matches:     r.matches.Totals(),
		Routing:     r.reports.Summary(),
		Deployments: r.describeDeployments(),
	})
}

// RegisterMetrics adds collectors to /metrics. It panics if one is invalid.
func (r *Router) RegisterMetrics(cs ...prometheus.Collector) { r.metrics.Register(cs...) }
