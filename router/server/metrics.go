package server

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
)

// nodeMetrics counts requests and serves /metrics. It is safe for concurrent use. Metrics that Dynamo's indexer also has
// keep its exact names, and all others have the prefix kvcluster_. Outside this package, a component adds a metric in
// its own CollectMetrics method (package indexer/metric).
type nodeMetrics struct {
	registry *prometheus.Registry
	collect  func(emitter) // reads the state of the node at scrape time

	duration *prometheus.HistogramVec
	requests *prometheus.CounterVec
	errors   *prometheus.CounterVec

	complete, partial, stale, partialStale, refused prometheus.Counter // query responses by completeness
}

// newNodeMetrics returns the metrics of a node. Each scrape calls collect once.
func newNodeMetrics(collect func(emitter)) *nodeMetrics {
	m := &nodeMetrics{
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
func (m *nodeMetrics) CountResponse(partial, stale bool) {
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
func (m *nodeMetrics) CountRefusal() { m.refused.Inc() }
