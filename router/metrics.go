package router

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
)

// metrics holds the router's own metrics. Stream and index metrics are read from the cluster at scrape time
// (see collector). All fields but handler and export are immutable after newMetrics.
type metrics struct {
	registry  *prometheus.Registry
	collector *collector
	// handler replaces serveText once Registry has put the collector into the registry.
	handler atomic.Pointer[http.Handler]
	export  sync.Once // guards that registration

	duration *prometheus.HistogramVec
	requests *prometheus.CounterVec
	errors   *prometheus.CounterVec
	unknown  route // stands for every path that is not served

	complete, partial, stale, partialStale, refused prometheus.Counter // query responses by completeness
}

// routeStats holds one route's metric children. They are resolved once, so usual requests look up no labels.
type routeStats struct {
	duration prometheus.Observer
	get      prometheus.Counter
	post     prometheus.Counter
	other    *prometheus.CounterVec // by method
	client   prometheus.Counter     // 4xx
	server   prometheus.Counter     // 5xx
}

var durationBounds = prometheus.ExponentialBuckets(0.0001, 2, 20)

func newMetrics(r *Router) *metrics {
	m := &metrics{
		registry:  prometheus.NewRegistry(),
		collector: &collector{router: r},
		duration: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "dynamo_kvindexer_request_duration_seconds", Help: "Time from the request's head to its answer.",
			Buckets: durationBounds,
		}, []string{"endpoint"}),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "dynamo_kvindexer_requests_total", Help: "Requests by route and method.",
		}, []string{"endpoint", "method"}),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "dynamo_kvindexer_errors_total", Help: "Requests answered with an error.",
		}, []string{"endpoint", "status_class"}),
	}
	responses := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "kvcluster_answers_total", Help: "Responses to queries: complete, partial, stale, partial_stale or refused.",
	}, []string{"completeness"})
	m.complete, m.partial = responses.WithLabelValues("complete"), responses.WithLabelValues("partial")
	m.stale, m.partialStale = responses.WithLabelValues("stale"), responses.WithLabelValues("partial_stale")
	m.refused = responses.WithLabelValues("refused")
	m.registry.MustRegister(m.duration, m.requests, m.errors, responses,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	m.unknown = unknownRoute
	m.unknown.stats = m.forRoute(&m.unknown)
	return m
}

// countResponse counts a query response by its completeness.
func (m *metrics) countResponse(c Completeness) {
	switch {
	case c.Partial && c.Stale:
		m.partialStale.Inc()
	case c.Partial:
		m.partial.Inc()
	case c.Stale:
		m.stale.Inc()
	default:
		m.complete.Inc()
	}
}

// forRoute resolves a route's metric children. It creates request counters only for the route's own GET and
// POST handlers, to avoid series that always stay at zero.
func (m *metrics) forRoute(rt *route) routeStats {
	if rt.uncounted {
		return routeStats{}
	}
	s := routeStats{
		duration: m.duration.WithLabelValues(rt.path),
		other:    m.requests.MustCurryWith(prometheus.Labels{"endpoint": rt.path}),
		client:   m.errors.WithLabelValues(rt.path, "4xx"),
		server:   m.errors.WithLabelValues(rt.path, "5xx"),
	}
	if rt.get != nil {
		s.get = s.other.WithLabelValues(http.MethodGet)
	}
	if rt.post != nil {
		s.post = s.other.WithLabelValues(http.MethodPost)
	}
	return s
}

// methods lists the HTTP methods with their own label value, so that a client cannot create arbitrary series.
var methods = map[string]bool{
	"GET": true, "HEAD": true, "POST": true, "PUT": true, "PATCH": true, "DELETE": true, "OPTIONS": true,
}

func (s *routeStats) observe(method string, status int, took time.Duration) {
	s.duration.Observe(took.Seconds())
	switch {
	case method == http.MethodPost && s.post != nil:
		s.post.Inc()
	case method == http.MethodGet && s.get != nil:
		s.get.Inc()
	case methods[method]:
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

// latency merges the duration histograms of some routes.
func (m *metrics) latency(paths ...string) api.Latency {
	out := api.Latency{Bounds: durationBounds, Cumulative: make([]uint64, len(durationBounds))}
	for _, path := range paths {
		var sample dto.Metric
		_ = m.duration.WithLabelValues(path).(prometheus.Metric).Write(&sample) // a histogram's Write cannot fail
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
	if h := c.router.metrics.handler.Load(); h != nil {
		(*h).ServeHTTP(c.w, c.r)
	} else {
		c.router.metrics.serveText(c.w, c.r)
	}
	return nil
}

// RegisterMetrics adds collectors to /metrics. It panics if one is invalid.
func (r *Router) RegisterMetrics(cs ...prometheus.Collector) { r.metrics.registry.MustRegister(cs...) }

// Registry returns a registry with all of /metrics. Scrapes go through it from then on, which is
// several times slower with many streams; to add collectors, prefer RegisterMetrics.
func (r *Router) Registry() *prometheus.Registry {
	m := r.metrics
	m.export.Do(func() {
		h := promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
		m.handler.Store(&h)
		m.registry.MustRegister(m.collector)
	})
	return m.registry
}
