package server

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"

	"github.com/kvcluster/kvcluster/router/api"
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

// routeMetrics holds one route's metric children. They are resolved once, so usual requests look up no labels.
type routeMetrics struct {
	duration prometheus.Observer
	get      prometheus.Counter
	post     prometheus.Counter
	other    *prometheus.CounterVec // by method
	client   prometheus.Counter     // 4xx
	server   prometheus.Counter     // 5xx
}

var durationBounds = prometheus.ExponentialBuckets(0.0001, 2, 20)

// Route resolves a route's metric children. It creates request counters only for the methods that the route
// serves, to avoid series that always stay at zero.
func (m *nodeMetrics) Route(path string, get, post bool) routeMetrics {
	s := routeMetrics{
		duration: m.duration.WithLabelValues(path),
		other:    m.requests.MustCurryWith(prometheus.Labels{"endpoint": path}),
		client:   m.errors.WithLabelValues(path, "4xx"),
		server:   m.errors.WithLabelValues(path, "5xx"),
	}
	if get {
		s.get = s.other.WithLabelValues(http.MethodGet)
	}
	if post {
		s.post = s.other.WithLabelValues(http.MethodPost)
	}
	return s
}

// labeledMethods lists the HTTP methods with their own label value, so that a client cannot create arbitrary series.
var labeledMethods = map[string]bool{
	"GET":     true,
	"HEAD":    true,
	"POST":    true,
	"PUT":     true,
	"PATCH":   true,
	"DELETE":  true,
	"OPTIONS": true,
}

// Observe records a finished request.
func (s *routeMetrics) Observe(method string, status int, took time.Duration) {
	s.duration.Observe(took.Seconds())
	switch {
	case method == http.MethodPost && s.post != nil:
		s.post.Inc()
	case method == http.MethodGet && s.get != nil:
		s.get.Inc()
	case labeledMethods[method]:
		s.other.WithLabelValues(method).Inc()
	default:
		s.other.WithLabelValues("other").Inc()
	}
	switch {
	case status >= 500:
		s.server.Inc()
	case status >= 400:
		s.client.Inc()
	}
}

// Latency merges the duration histograms of some routes.
func (m *nodeMetrics) Latency(paths ...string) api.Latency {
	out := api.Latency{Bounds: durationBounds, Cumulative: make([]uint64, len(durationBounds))}
	for _, path := range paths {
		var sample dto.Metric
		histogram, _ := m.duration.MetricVec.GetMetricWithLabelValues(path) // the label is valid
		_ = histogram.Write(&sample)                                        // a histogram's Write cannot fail
		out.Count += sample.GetHistogram().GetSampleCount()
		for i, bucket := range sample.GetHistogram().GetBucket() {
			out.Cumulative[i] += bucket.GetCumulativeCount()
		}
	}
	return out
}

// serveMetrics serves GET /metrics.
func (c *call) serveMetrics() error {
	c.code = http.StatusOK
	c.router.metrics.scrape(c.w, c.r, !c.mayQuery())
	return nil
}

// RegisterMetrics adds collectors to /metrics. It panics if one is invalid.
func (r *Router) RegisterMetrics(cs ...prometheus.Collector) { r.metrics.registry.MustRegister(cs...) }
