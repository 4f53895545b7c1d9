package server

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/kvcluster/kvcluster/router/api"
)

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
