package server

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
)

// serveMetrics serves GET /metrics.
func (c *call) serveMetrics() error {
	c.code = http.StatusOK
	c.router.metrics.ServeHTTP(c.w, c.r)
	return nil
}

// collect reads the state of the node for /metrics.
func (r *Router) collect(e emitter) {
	r.names.Prune(r.cluster.View())
	node := r.cluster.Status()
	r.collectStatus(e, &node)
	e.backlogs(r.describeBacklogs(), node.Node)
	e.loads(r.describeMembers(), node.Node)
	e.routing(new(r.reports.Summary()), r.describeDeployments())
	e.matches(r.matches.Totals())
}

// RegisterMetrics adds collectors to /metrics. It panics if one is invalid.
func (r *Router) RegisterMetrics(cs ...prometheus.Collector) { r.metrics.registry.MustRegister(cs...) }
