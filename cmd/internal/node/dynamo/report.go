package dynamo

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/api"
)

// counts are totals since the start.
type counts struct {
	queries, unscored, partial atomic.Uint64
	micros                     atomic.Uint64 // spent on the queries
	failed                     atomic.Uint64 // requests without a response
}

// report shows the query server among the routers of status and the dashboard.
func (q *QueryServer) report(ctx context.Context) {
	var number, queries, unscored, failed, micros uint64
	since := func(last *uint64, total *atomic.Uint64) uint64 {
		n := total.Load() - *last
		*last += n
		return n
	}
	send := func(final bool) {
		fleet, fault := q.fleet.Load(), q.faults.first()
		c := api.Clients{Routed: since(&queries, &q.counts.queries), Failed: since(&failed, &q.counts.failed), RoutingMicros: since(&micros, &q.counts.micros)}
		c.Requests, c.Unscored = c.Routed+c.Failed, min(since(&unscored, &q.counts.unscored), c.Routed)
		c.DynamoFault = strings.ToValidUTF8(fault[:min(len(fault), api.MaxReportID)], "")
		if c.Failed > 0 {
			c.LastFailure = "no response to Dynamo's frontend"
		}
		number++
		r := &api.RouterReport{
			Name: q.cfg.Name, Kind: api.KindDynamo, Group: "default", Version: q.cfg.Version, Boot: q.id, Number: number, Final: final,
			Ranks: uint32(fleet.numRanks()), Counts: api.Counts{Requests: c.Requests, Errors: c.Failed}, Clients: c,
		}
		r.Standby = q.status.Load().dispensable
		if groups := slices.Sorted(maps.Keys(fleet.groups)); len(groups) > 0 {
			r.Group = groups[0]
		}
		sending, cancel := context.WithTimeout(context.WithoutCancel(ctx), api.ReportInterval)
		defer cancel()
		_ = q.cfg.Control.Report(sending, r) // unreachable nodes are a fault of the registrations
	}
	every(ctx, api.ReportInterval, func() { send(false) })
	send(true)
}

// CollectMetrics implements metric.Source.
func (q *QueryServer) CollectMetrics(s metric.Sink) {
	s.Counter("kvcluster_dynamo_queries_total", "Queries from Dynamo's frontends.", q.counts.queries.Load())
	s.Counter("kvcluster_dynamo_queries_unscored_total", "Queries that got an empty response in place of an error.", q.counts.unscored.Load())
	s.Counter("kvcluster_dynamo_queries_partial_total", "Queries whose scores were partial or stale.", q.counts.partial.Load())
	s.Counter("kvcluster_dynamo_requests_failed_total", "Requests that were refused, or whose response was not delivered.", q.counts.failed.Load())
	s.Gauge("kvcluster_dynamo_ranks", "Ranks in Dynamo's discovery that can be indexed.", float64(q.fleet.Load().numRanks()))
	now := q.status.Load()
	for _, r := range roles {
		value := 0.0
		if r == now.role {
			value = 1
		}
		s.Gauge("kvcluster_dynamo_role", "1 for the role of this query server: serving, shadow, standby or waiting.", value, "role", string(r))
	}
	s.Gauge("kvcluster_dynamo_components_unserved", "Components whose requests fail, because no indexer is announced.", float64(now.unserved))
}

// Monitoring serves /metrics, /health, Dynamo's /live, and /ready, which succeeds while the query server is announced,
// is a loaded shadow, or has no component to announce itself for. With ?standby=true, a standby is ready too.
func (q *QueryServer) Monitoring() http.Handler {
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(metric.Collector(q), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /live", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, r *http.Request) {
		now := q.status.Load()
		acceptsStandby := r.URL.Query().Get("standby") == "true"
		if now.unready == "" || now.role == standby && acceptsStandby {
			fmt.Fprintln(w, now.role)
			return
		}
		http.Error(w, now.unready, http.StatusServiceUnavailable)
	})
	return mux
}
