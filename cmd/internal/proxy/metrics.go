package proxy

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

type metrics struct {
	registry                       *prometheus.Registry
	requests, decisions, predicted *prometheus.CounterVec
	prompt, actual, retries        prometheus.Counter
	inFlight                       prometheus.Gauge
	routing                        prometheus.Histogram
}

func newMetrics() *metrics {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	f := promauto.With(prometheus.WrapRegistererWithPrefix("kvcluster_proxy_", registry))
	counters := func(name, help string, labels ...string) *prometheus.CounterVec {
		return f.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	m := &metrics{
		registry:  registry,
		requests:  counters("requests_total", "Attempts by worker and outcome: an HTTP status, error or canceled.", "worker", "status"),
		decisions: counters("decisions_total", "Requests by the basis of their routing decision.", "basis"),
		predicted: counters("predicted_cached_tokens_total", "Cached tokens predicted for successful requests, by whether the engine reported the actual number.", "reported"),
		prompt:    counters("prompt_tokens_total", "Prompt tokens of successful requests; estimated where tokenization failed.").WithLabelValues(),
		actual:    counters("actual_cached_tokens_total", "Cached tokens that the engines reported.").WithLabelValues(),
		retries:   counters("retries_total", "Requests sent to another engine after a connection failure.").WithLabelValues(),
		inFlight:  f.NewGauge(prometheus.GaugeOpts{Name: "requests_in_flight", Help: "Requests that the engines are serving."}),
		routing: f.NewHistogram(prometheus.HistogramOpts{
			Name: "routing_seconds", Help: "Time to parse, tokenize and score a request.", Buckets: prometheus.ExponentialBuckets(0.00025, 2, 14),
		}),
	}
	for _, basis := range []string{basisCache, basisPartial, basisStale, basisIndex, basisTokenizer, basisNoPrompt} {
		m.decisions.WithLabelValues(basis)
	}
	return m
}

func (m *metrics) finished(worker, status string, prompt, predicted int, usage *usageScanner) {
	m.requests.WithLabelValues(worker, status).Inc()
	if status == "200" {
		m.prompt.Add(float64(prompt))
		m.predicted.WithLabelValues(strconv.FormatBool(usage.found)).Add(float64(predicted))
		m.actual.Add(float64(usage.cached))
	}
}

// forget drops the series of an unregistered worker.
func (m *metrics) forget(worker string) {
	m.requests.DeletePartialMatch(prometheus.Labels{"worker": worker})
}
