// Package metrics serves a node's /metrics. Metrics that Dynamo's indexer also has keep its exact names. All others
// have the prefix kvcluster_.
//
// It counts requests, and encodes the state that the router reads at scrape time. A component adds a metric in its own
// CollectMetrics method instead (package indexer/metric).
package metrics

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
)

// NodeMetrics holds the metrics of one router. It is safe for concurrent use, and immutable after New.
type NodeMetrics struct {
	registry *prometheus.Registry
	collect  func(Emitter) // reads the state of the node at scrape time

	duration *prometheus.HistogramVec
	requests *prometheus.CounterVec
	errors   *prometheus.CounterVec

	complete, partial, stale, partialStale, refused prometheus.Counter // query responses by completeness
}

// NewNodeMetrics returns the metrics of a node. Each scrape calls collect once.
func NewNodeMetrics(collect func(Emitter)) *NodeMetrics {
	m := &NodeMetrics{
		registry: prometheus.NewRegistry(),
		collect:  collect,
		duration: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "dynamo_kvindexer_request_duration_seconds",
			Help:    "Time from the request's head to its answer.",
			Buckets: durationBounds,
		}, []string{"endpoint"}),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "dynamo_kvindexer_requests_total",
			Help: "Requests by route and method.",
		}, []string{"endpoint", "method"}),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "dynamo_kvindexer_errors_total",
			Help: "Requests answered with an error.",
		}, []string{"endpoint", "status_class"}),
	}
	responses := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "kvcluster_answers_total",
		Help: "Responses to queries: complete, partial, stale, partial_stale or refused.",
	}, []string{"completeness"})
	m.complete = responses.WithLabelValues("complete")
	m.partial = responses.WithLabelValues("partial")
	m.stale = responses.WithLabelValues("stale")
	m.partialStale = responses.WithLabelValues("partial_stale")
	m.refused = responses.WithLabelValues("refused")
	m.registry.MustRegister(m.duration, m.requests, m.errors, responses,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

// CountResponse counts a query response by its completeness.
func (m *NodeMetrics) CountResponse(partial, stale bool) {
	switch {
	case partial && stale:
		m.partialStale.Inc()
	case partial:
		m.partial.Inc()
	case stale:
		m.stale.Inc()
	default:
		m.complete.Inc()
	}
}

// CountRefusal counts a query that was refused because its result was stale.
func (m *NodeMetrics) CountRefusal() { m.refused.Inc() }

// Register adds collectors. It panics if one is invalid.
func (m *NodeMetrics) Register(cs ...prometheus.Collector) { m.registry.MustRegister(cs...) }
