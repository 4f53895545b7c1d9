// Package metric lets a component export Prometheus metrics from its own package.
//
// A component implements Source. Each metric is one call in CollectMetrics, which runs at
// scrape time, so the hot path keeps its plain counters. The package is under indexer because
// every layer that has metrics may import that directory.
package metric

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Source is a component with metrics. CollectMetrics may be called from any goroutine.
type Source interface {
	CollectMetrics(Sink)
}

// Sink receives the samples of one scrape. Labels are given as name, value, name, value.
type Sink struct{ out chan<- prometheus.Metric }

// Counter reports a value that never decreases while the process runs.
func (s Sink) Counter(name, help string, value uint64, labels ...string) {
	s.send(name, help, prometheus.CounterValue, float64(value), labels)
}

// Seconds is Counter for a duration.
func (s Sink) Seconds(name, help string, value time.Duration, labels ...string) {
	s.send(name, help, prometheus.CounterValue, value.Seconds(), labels)
}

// Gauge reports a current value.
func (s Sink) Gauge(name, help string, value float64, labels ...string) {
	s.send(name, help, prometheus.GaugeValue, value, labels)
}

// Histogram reports a distribution; cumulative maps each upper bound to the number of
// observations at or below it.
func (s Sink) Histogram(name, help string, count uint64, sum float64, cumulative map[float64]uint64) {
	s.out <- prometheus.MustNewConstHistogram(prometheus.NewDesc(name, help, nil, nil), count, sum, cumulative)
}

// Include collects the metrics of a component's parts.
func (s Sink) Include(parts ...Source) {
	for _, part := range parts {
		part.CollectMetrics(s)
	}
}

func (s Sink) send(name, help string, kind prometheus.ValueType, value float64, labels []string) {
	pairs := prometheus.Labels{}
	for i := 0; i < len(labels); i += 2 {
		pairs[labels[i]] = labels[i+1]
	}
	desc := prometheus.NewDesc(name, help, nil, pairs)
	m, err := prometheus.NewConstMetric(desc, kind, value)
	if err != nil { // a label that is not UTF-8 must not fail the whole scrape
		m = prometheus.NewInvalidMetric(desc, err)
	}
	s.out <- m
}

// Collector returns a Prometheus collector for the sources.
func Collector(sources ...Source) prometheus.Collector { return collector(sources) }

// collector is an unchecked collector (it describes no metrics), because its series vary with the peers.
type collector []Source

func (collector) Describe(chan<- *prometheus.Desc) {}

func (c collector) Collect(out chan<- prometheus.Metric) { Sink{out}.Include(c...) }
