package routing

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

type metrics struct {
	registry                             *prometheus.Registry
	requests, decisions, predicted       *prometheus.CounterVec
	ejections, refusals, responses       *prometheus.CounterVec
	prompt, actual, unpredicted, retries prometheus.Counter
	best, reportedPrompt, unannounced    prometheus.Counter
	routing, firstToken                  prometheus.Histogram
	models                               modelMetrics
}

func newMetrics(c *Core) *metrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registry.MustRegister(metric.Collector(c.cfg.Secrets))
	prefixed := prometheus.WrapRegistererWithPrefix("kvcluster_proxy_", registry)
	prefixed.MustRegister(fleetCollector{c}, c.waits)
	f := promauto.With(prefixed)
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "body_bytes", Help: "Memory reserved for request bodies."},
		func() float64 { return float64(c.bodies.Used()) })
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "peers", Help: "Other replicas whose load this one counts."},
		func() float64 { return float64(c.peers.Count()) })
	f.NewGaugeFunc(prometheus.GaugeOpts{Name: "models_without_workers", Help: "Models whose workers all drain or have recently left."},
		func() float64 { return float64(len(c.modelsWithoutWorkers())) })
	f.NewCounterFunc(prometheus.CounterOpts{Name: "access_log_lost_total", Help: "Lines of the access log that could not be written."}, c.cfg.AccessLog.lost)
	counters := func(name, help string, labels ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		registry:       registry,
		requests:       counters("requests_total", "Attempts by worker and outcome: the status of the response or of an error in its body, error or canceled.", "worker", "status"),
		decisions:      counters("decisions_total", "Requests by the basis of their routing decision.", "basis"),
		predicted:      counters("predicted_cached_tokens_total", "Cached tokens predicted for successful requests, by whether the engine reported the actual number.", "reported"),
		prompt:         counters("prompt_tokens_total", "Prompt tokens of successful requests; estimated where neither a tokenizer nor the engine counted them.").WithLabelValues(),
		actual:         counters("actual_cached_tokens_total", "Cached tokens that the engines reported.").WithLabelValues(),
		unpredicted:    counters("unpredicted_cached_tokens_total", "The part of the actual cached tokens for which there was no prediction.").WithLabelValues(),
		best:           counters("best_cached_tokens_total", "Cached tokens predicted for successful requests on the rank that held the most.").WithLabelValues(),
		reportedPrompt: counters("reported_prompt_tokens_total", "Prompt tokens of the requests for which the engine reported its cached tokens.").WithLabelValues(),
		unannounced:    counters("unannounced_cached_tokens_total", "Cached tokens that the engines reported beyond a complete score of the whole prompt.").WithLabelValues(),
		retries:        counters("retries_total", "Requests sent to another engine after a connection failure or a refusal.").WithLabelValues(),
		refusals:       counters("refusals_total", "Requests that ended with an error of the proxy or picker instead of an engine's response.", "reason"),
		responses:      counters("responses_total", "Requests by what their client received: ok, failed (5xx, 429 or a broken response) or rejected (another 4xx).", "result"),
		ejections:      counters("ejections_total", "Times that an engine or a rank was taken out of service, by reason.", "reason"),
		routing: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "routing_seconds",
			Help:    "Time to parse, tokenize and score a request.",
			Buckets: prometheus.ExponentialBuckets(0.00025, 2, 14),
		}),
		firstToken: f.NewHistogram(prometheus.HistogramOpts{
			Name:    "first_token_seconds",
			Help:    "Time from sending a streamed request to an engine until its first output.",
			Buckets: prometheus.ExponentialBuckets(0.004, 2, 16),
		}),
	}
	m.models = modelMetrics{
		prompt:         counters("model_prompt_tokens_total", "Prompt tokens of successful requests, by the model of the index.", "model"),
		reportedPrompt: counters("model_reported_prompt_tokens_total", "The part of a model's prompt tokens for which the engine reported its cached tokens.", "model"),
		best:           counters("model_best_cached_tokens_total", "Cached tokens predicted for a model's requests on the rank that held the most.", "model"),
		predicted:      counters("model_predicted_cached_tokens_total", "Cached tokens predicted for a model's requests, by tier: device, host, disk, pool or peer.", "model", "tier"),
		actual:         counters("model_actual_cached_tokens_total", "Cached tokens that a model's engines reported, by the tier that the index predicted for them, or unknown.", "model", "tier"),
	}
	m.initLabels()
	return m
}

// initLabels creates the series of the known label values, so that each starts at 0.
func (m *metrics) initLabels() {
	bases := []string{
		scoring.Cache, scoring.Prefix, scoring.Partial, scoring.Stale,
		scoring.IndexFailed, scoring.TokenizerFailed, scoring.NoPrompt, scoring.StoredResponse,
		scoring.NoEvents, scoring.SkipsCache,
	}
	for _, basis := range bases {
		m.decisions.WithLabelValues(basis)
	}
	for _, reason := range []string{health.OutErrors, health.OutStalled, api.OutUnreachable, api.OutProbe} {
		m.ejections.WithLabelValues(reason)
	}
	for _, result := range []string{"ok", "failed", "rejected"} {
		m.responses.WithLabelValues(result)
	}
}

// Monitoring returns a mux with /health, /ready and optionally /metrics.
func (c *Core) Monitoring(withMetrics bool) *http.ServeMux {
	mux := http.NewServeMux()
	if withMetrics {
		mux.Handle("GET /metrics", promhttp.HandlerFor(c.metrics.registry, promhttp.HandlerOpts{}))
	}
	mux.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, r *http.Request) {
		c.AwaitStart(r.Context()) // otherwise a load balancer would drop a router that restarts
		if err := c.Ready(); err != nil {
			err.Write(w)
		}
	})
	return mux
}

// PrivateMonitoring is Monitoring plus the stream that other routers read. That stream never ends, so this mux
// must not be used on a server that waits for its requests in a drain.
func (c *Core) PrivateMonitoring() *http.ServeMux {
	mux := c.Monitoring(true)
	mux.Handle("GET "+peers.Path, c.peers)
	return mux
}

var (
	ranksDesc    = prometheus.NewDesc("ranks", "Ranks that have a serving URL.", nil, nil)
	unlistedDesc = prometheus.NewDesc("engines_without_models", "Engines whose model list, and so their adapters and context length, is not known.", nil, nil)
	inFlightDesc = prometheus.NewDesc("requests_in_flight", "Requests that the engines are serving.", nil, nil)
	outDesc      = prometheus.NewDesc("rank_out", "1 for each rank that is out of service, with the reason.", []string{"worker", "rank", "reason"}, nil)
)

type fleetCollector struct{ *Core }

func (fleetCollector) Describe(out chan<- *prometheus.Desc) {
	out <- ranksDesc
	out <- unlistedDesc
	out <- inFlightDesc
	out <- outDesc
}

func (c fleetCollector) Collect(out chan<- prometheus.Metric) {
	f := cmp.Or(c.fleet.Load(), &fleet.Fleet{})
	out <- prometheus.MustNewConstMetric(ranksDesc, prometheus.GaugeValue, float64(len(f.All)))
	out <- prometheus.MustNewConstMetric(unlistedDesc, prometheus.GaugeValue, float64(f.WithoutModels))
	total, _, rows := c.scheduler.Snapshot(false)
	out <- prometheus.MustNewConstMetric(inFlightDesc, prometheus.GaugeValue, float64(total.InFlight))
	for _, row := range rows {
		if row.Out != "" {
			out <- prometheus.MustNewConstMetric(outDesc, prometheus.GaugeValue, 1, row.Instance, fmt.Sprint(row.Rank), row.Out)
		}
	}
}

func (m *metrics) attempted(a *Attempt) {
	m.requests.WithLabelValues(a.target.Worker, a.outcome.Label).Inc()
	c := &a.outcome.Counts
	if c.PromptTokens == 0 {
		return
	}
	m.models.add(a)
	m.prompt.Add(float64(c.PromptTokens))
	m.best.Add(float64(c.BestTokens))
	m.reportedPrompt.Add(float64(c.ReportedPromptTokens))
	m.actual.Add(float64(c.ReportedTokens))
	if a.predicted.Expected < 0 {
		m.unpredicted.Add(float64(c.ReportedTokens))
	} else {
		m.predicted.WithLabelValues(strconv.FormatBool(c.ReportedPromptTokens > 0)).Add(float64(c.PredictedTokens))
	}
}

// forgetUnlisted drops the series of a worker that has left the fleet. It is called after each new fleet and after
// each count, so that no series remains whichever of the two comes last.
func (m *metrics) forgetUnlisted(f *fleet.Fleet, worker string) {
	if !f.Workers[worker] {
		m.requests.DeletePartialMatch(prometheus.Labels{"worker": worker})
	}
}

// modelMetrics divide the hit rates by model. They are separate from the totals, because further labels on the
// totals would change the results of expressions that do not sum over them. The model names come from the worker
// list, and never from a request.
type modelMetrics struct {
	prompt, reportedPrompt, best, predicted, actual *prometheus.CounterVec
}

// add counts an attempt. Engines do not say from which tier a hit came, so the reported hit is divided among the
// tiers as the prediction is. A hit is a prefix, so its tokens lie in the order of the tiers.
func (m *modelMetrics) add(a *Attempt) {
	c := &a.outcome.Counts
	model := a.target.Model
	m.prompt.WithLabelValues(model).Add(float64(c.PromptTokens))
	m.reportedPrompt.WithLabelValues(model).Add(float64(c.ReportedPromptTokens))
	m.best.WithLabelValues(model).Add(float64(c.BestTokens))
	held := a.predicted.Held
	withoutPull := uint64(max(a.predicted.Expected-a.predicted.Pulled, 0))
	ends := [...]uint64{held.GPU, held.CPU, held.Disk, withoutPull, c.PredictedTokens}
	var from uint64
	for i, tier := range [...]string{"device", "host", "disk", "pool", "peer"} {
		to := max(from, min(ends[i], c.PredictedTokens))
		m.predicted.WithLabelValues(model, tier).Add(float64(to - from))
		m.actual.WithLabelValues(model, tier).Add(float64(min(to, c.ReportedTokens) - min(from, c.ReportedTokens)))
		from = to
	}
	m.actual.WithLabelValues(model, "unknown").Add(float64(c.ReportedTokens - min(from, c.ReportedTokens)))
}

// forgetUnlisted is metrics.forgetUnlisted for a model.
func (m *modelMetrics) forgetUnlisted(f *fleet.Fleet, model string) {
	if f.Models[model] {
		return
	}
	for _, series := range []*prometheus.CounterVec{m.prompt, m.reportedPrompt, m.best, m.predicted, m.actual} {
		series.DeletePartialMatch(prometheus.Labels{"model": model})
	}
}
