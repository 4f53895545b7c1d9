package match

import (
	"errors"

	"github.com/prometheus/client_golang/prometheus"
)

// The outcomes of a query.
const (
	complete   = "complete"
	partial    = "partial"
	stale      = "stale"
	rejected   = "rejected"   // the index works, but refuses this query
	overloaded = "overloaded" // the index serves other queries, so this begins no outage
	failed     = "failed"
	skipped    = "skipped" // during an outage
)

type metrics struct {
	queries        *prometheus.CounterVec
	duration       prometheus.Histogram
	unregistered   prometheus.Gauge
	routed, cached prometheus.Counter
}

func newMetrics(r prometheus.Registerer, available func() bool) (*metrics, error) {
	m := &metrics{
		queries: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "kvcluster_llmd_queries_total", Help: "Queries of the index, by outcome.",
		}, []string{"outcome"}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "kvcluster_llmd_query_duration_seconds", Help: "Duration of the queries that were sent.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 14),
		}),
		unregistered: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "kvcluster_llmd_unregistered_endpoints", Help: "Candidates of the latest request whose address is no worker's serving URL.",
		}),
		routed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "kvcluster_llmd_routed_tokens_total", Help: "Prompt tokens in whole blocks, counted for each endpoint that a request was routed to.",
		}),
		cached: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "kvcluster_llmd_cached_tokens_total", Help: "Routed tokens that the index reported as cached on their endpoint.",
		}),
	}
	for _, outcome := range []string{complete, partial, stale, rejected, overloaded, failed, skipped} {
		m.queries.WithLabelValues(outcome)
	}
	up := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "kvcluster_llmd_index_available", Help: "1 while requests are scored by the index, and 0 during an outage.",
	}, func() float64 {
		if available() {
			return 1
		}
		return 0
	})
	return m, errors.Join(r.Register(m.queries), r.Register(m.duration), r.Register(m.unregistered), r.Register(m.routed), r.Register(m.cached), r.Register(up))
}
