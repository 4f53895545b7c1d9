package metrics

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/indexer"
)

// Emitter sends constant metrics to a registry, or writes them as text.
type Emitter struct {
	out  chan<- prometheus.Metric
	text exposition
}

func (e Emitter) sample(d *prometheus.Desc, kind prometheus.ValueType, v float64, labels []string) {
	switch {
	case e.text == nil:
		e.out <- prometheus.MustNewConstMetric(d, kind, v, labels...)
	case kind == prometheus.GaugeValue:
		e.text.add(d, "gauge", "", "", v, labels)
	default:
		e.text.add(d, "counter", "", "", v, labels)
	}
}

// Gauge emits a gauge. d must come from Desc, and labels are its values.
func (e Emitter) Gauge(d *prometheus.Desc, v float64, labels ...string) {
	e.sample(d, prometheus.GaugeValue, v, labels)
}

// Counter emits a counter.
func (e Emitter) Counter(d *prometheus.Desc, v uint64, labels ...string) {
	e.sample(d, prometheus.CounterValue, float64(v), labels)
}

// Seconds emits a counter of time.
func (e Emitter) Seconds(d *prometheus.Desc, v time.Duration, labels ...string) {
	e.sample(d, prometheus.CounterValue, v.Seconds(), labels)
}

// Histogram emits h, unless it has no buckets.
func (e Emitter) Histogram(d *prometheus.Desc, h indexer.Histogram, labels ...string) {
	if len(h.Bounds) == 0 {
		return
	}
	count := uint64(0)
	buckets := make(map[float64]uint64, len(h.Bounds))
	for i, n := range h.Counts {
		count += n
		if i < len(h.Bounds) {
			buckets[h.Bounds[i].Seconds()] = count
		}
	}
	if e.text == nil {
		e.out <- prometheus.MustNewConstHistogram(d, count, h.Sum.Seconds(), buckets, labels...)
		return
	}
	for _, bound := range h.Bounds {
		e.text.add(d, "histogram", "_bucket", strconv.FormatFloat(bound.Seconds(), 'g', -1, 64), float64(buckets[bound.Seconds()]), labels)
	}
	e.text.add(d, "histogram", "_bucket", "+Inf", float64(count), labels)
	e.text.add(d, "histogram", "_sum", "", h.Sum.Seconds(), labels)
	e.text.add(d, "histogram", "_count", "", float64(count), labels)
}

// Bool returns 1 for true.
func Bool(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
