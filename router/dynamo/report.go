package dynamo

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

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
	refused                    atomic.Uint64 // the part of failed whose address is not allowed
	lastFailure                atomic.Pointer[error]
}

// requests counts the queries and the refused requests.
func (c *counts) requests() uint64 { return c.queries.Load() + c.refused.Load() }

// A query server is failing if minFailures, and failureShare of its requests, got no response within failureWindow.
const (
	minFailures   = 3
	failureShare  = 0.05
	failureWindow = 10 * time.Second
)

// failing describes the recent requests without a response. It is immutable.
type failing struct {
	cause string // "" = too few to matter
	total bool   // every request was refused for its response address
}

// requestSample has the totals at one time.
type requestSample struct {
	at                        time.Time
	requests, failed, refused uint64
}

// reporter shows the query server in status and the dashboard. It belongs to one goroutine.
type reporter struct {
	*QueryServer
	number  uint64
	sent    api.Clients     // the totals of all reports
	samples []requestSample // oldest first; only the first is older than failureWindow
}

// report sends a report at each interval, and soon after each change of a deployment.
func (q *QueryServer) report(ctx context.Context) {
	r := &reporter{QueryServer: q, samples: []requestSample{{at: time.Now()}}}
	for ctx.Err() == nil {
		r.send(ctx, false)
		select {
		case <-time.After(api.ReportInterval):
		case <-q.assessed:
			time.Sleep(2 * surveyEvery) // most changes take two steps
		case <-ctx.Done():
		}
	}
	r.send(ctx, true)
}

func (r *reporter) send(ctx context.Context, final bool) {
	fleet := r.fleet.Load()
	r.measureFailures()
	r.number++
	report := &api.RouterReport{
		Name:        r.cfg.Name,
		Kind:        api.KindDynamo,
		Group:       "default",
		Version:     r.cfg.Version,
		Boot:        r.id,
		Number:      r.number,
		Final:       final,
		Ranks:       uint32(fleet.numRanks()),
		Clients:     r.clients(),
		Deployments: r.deployments(),
		Secrets:     r.cfg.Secrets.Faults(),
	}
	report.Counts = api.Counts{Requests: report.Clients.Requests, Errors: report.Clients.Failed}
	report.Standby = !slices.ContainsFunc(report.Deployments, func(d api.DeploymentReport) bool { return d.Dependent })
	if groups := slices.Sorted(maps.Keys(fleet.groups)); len(groups) > 0 && len(report.Deployments) > 0 {
		report.Group = groups[0]
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), api.ReportInterval)
	defer cancel()
	_ = r.cfg.Control.Report(ctx, report) // unreachable nodes are a fault of the registrations
}

// clients returns the counts since the last report.
func (r *reporter) clients() api.Clients {
	since := func(sent *uint64, total uint64) uint64 {
		n := total - *sent
		*sent = total
		return n
	}
	c := api.Clients{
		Routed:        since(&r.sent.Routed, r.counts.queries.Load()),
		Failed:        since(&r.sent.Failed, r.counts.failed.Load()),
		RoutingMicros: since(&r.sent.RoutingMicros, r.counts.micros.Load()),
		DynamoFault:   clip(r.faults.first(), api.MaxReportID),
	}
	c.Requests = max(since(&r.sent.Requests, r.counts.requests()), c.Failed)
	c.Unscored = min(since(&r.sent.Unscored, r.counts.unscored.Load()), c.Routed)
	if c.Failed > 0 {
		c.LastFailure = "no response to Dynamo's frontend"
	}
	return c
}

func clip(text string, limit int) string {
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}

// deployments adds the query server's own failures to the deployments that it serves.
func (r *reporter) deployments() []api.DeploymentReport {
	all := r.status.Load().deployments
	all = slices.Clone(all[:min(len(all), api.MaxReportDeployments)])
	for i := range all {
		d := &all[i]
		if d.Role == string(serving) {
			d.Failure = cmp.Or(d.Failure, r.failing.Load().cause)
		}
		if at, served := r.status.Load().lastServed[d.Name]; served {
			d.LastServedAgeMs = new(uint64(time.Since(at).Milliseconds()))
		}
		d.Name = clip(cmp.Or(d.Name, "-"), api.MaxReportText)
		d.Failure = clip(d.Failure, api.MaxReportID)
		d.Unverified = clip(d.Unverified, api.MaxReportID)
		d.FallbackFault = clip(d.FallbackFault, api.MaxReportID)
	}
	return all
}

func (r *reporter) measureFailures() {
	now := requestSample{at: time.Now(), failed: r.counts.failed.Load(), refused: r.counts.refused.Load(), requests: r.counts.requests()}
	r.samples = append(r.samples, now)
	for now.at.Sub(r.samples[1].at) >= failureWindow {
		r.samples = r.samples[1:]
	}
	failed := now.failed - r.samples[0].failed
	requests := max(now.requests-r.samples[0].requests, failed)
	next := new(failing)
	if failed >= minFailures && float64(failed) >= failureShare*float64(requests) {
		next.cause = fmt.Sprintf("%d %% of the queries to %s get no response: %v", 100*failed/requests, r.cfg.Name, *r.counts.lastFailure.Load())
		next.total = now.refused-r.samples[0].refused == requests
	}
	r.failing.Store(next)
}

// CollectMetrics implements metric.Source.
func (q *QueryServer) CollectMetrics(s metric.Sink) {
	s.Counter("kvcluster_dynamo_queries_total", "Queries from Dynamo's frontends.", q.counts.queries.Load())
	s.Counter("kvcluster_dynamo_requests_total", "Queries, and requests that were refused for their response address.", q.counts.requests())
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
	s.Gauge("kvcluster_dynamo_components_unserved", "Components whose requests fail, because no indexer is announced or an announced one does not work.", float64(now.unserved))
}

// Monitoring serves /metrics, /health, Dynamo's /live, and /ready, which succeeds while the query server is announced,
// is a loaded shadow, or has no component to announce itself for. It fails while queries get no response.
// With ?standby=true, a standby is ready too.
func (q *QueryServer) Monitoring() http.Handler {
	metrics := prometheus.NewRegistry()
	metrics.MustRegister(metric.Collector(q, q.cfg.Secrets), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /live", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, r *http.Request) {
		if cause := q.unready(r.URL.Query().Get("standby") == "true"); cause != "" {
			http.Error(w, cause, http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, q.status.Load().role)
	})
	return mux
}

// unready says why /ready fails, or returns "". A pod's probe accepts a failing query server unless that refuses
// every request, because the pod's records would stop counting and fail the others too.
func (q *QueryServer) unready(probe bool) string {
	now := q.status.Load()
	failing := q.failing.Load()
	switch {
	case now.role == serving && failing.cause != "" && (failing.total || !probe):
		return failing.cause
	case now.role == standby && probe:
		return ""
	}
	return now.unready
}

// faultKind is a place where something can go wrong. Earlier kinds are likelier to be the cause of later ones.
type faultKind int

const (
	faultDiscovery faultKind = iota
	faultAnnounce
	faultLease
	faultRequest
	faultRecords
	faultRegister
	faultAbsent
	faultQuery
	faultPeer
	faultInexact
	faultKinds
)

const (
	// faultAfter is how long a condition must last to count. The records of a worker appear one at a time.
	faultAfter = 5 * time.Second
	// faultShownFor is how long a single failure is shown, and how often a fault is logged.
	faultShownFor = time.Minute
)

// faults holds the latest fault of each kind. It is safe for concurrent use.
type faults struct {
	log *slog.Logger

	mu    sync.Mutex // guards kinds
	kinds [faultKinds]struct {
		text        string
		from, until time.Time // when it is shown
		logged      time.Time
	}
}

// note records a single failure.
func (f *faults) note(kind faultKind, format string, args ...any) {
	f.mu.Lock()
	defer f.mu.Unlock()
	k, now := &f.kinds[kind], time.Now()
	k.text, k.from, k.until = fmt.Sprintf(format, args...), now, now.Add(faultShownFor)
	f.logLocked(kind, now)
}

// set records whether an operation that is repeated has failed.
func (f *faults) set(kind faultKind, err error, what string) {
	if err == nil {
		f.setText(kind, "")
	} else {
		f.setText(kind, what+": "+err.Error())
	}
}

// setText records a condition that is checked repeatedly; "" = it has ended.
func (f *faults) setText(kind faultKind, text string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	k, now := &f.kinds[kind], time.Now()
	if k.text == "" {
		k.from = now.Add(faultAfter)
	}
	k.text, k.until = text, now.Add(faultShownFor)
	f.logLocked(kind, now)
}

func (f *faults) logLocked(kind faultKind, now time.Time) {
	if k := &f.kinds[kind]; k.text != "" && !now.Before(k.from) && now.Sub(k.logged) >= faultShownFor {
		k.logged = now
		f.log.Warn(k.text)
	}
}

// first returns the current fault of the earliest kind, or "".
func (f *faults) first() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	for _, k := range f.kinds {
		if k.text != "" && !now.Before(k.from) && now.Before(k.until) {
			return k.text
		}
	}
	return ""
}
