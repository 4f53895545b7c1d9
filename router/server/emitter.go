package server

import (
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// emitter receives the samples of one scrape.
type emitter struct{ text exposition }

// Gauge emits a gauge. labels are the values of those that d names.
func (e emitter) Gauge(d *metricFamily, v float64, labels ...string) {
	e.text.add(d, "gauge", "", "", v, labels)
}

// Counter emits a counter.
func (e emitter) Counter(d *metricFamily, v uint64, labels ...string) {
	e.text.add(d, "counter", "", "", float64(v), labels)
}

// Seconds emits a counter of time.
func (e emitter) Seconds(d *metricFamily, v time.Duration, labels ...string) {
	e.text.add(d, "counter", "", "", v.Seconds(), labels)
}

// Histogram emits h, unless it has no buckets.
func (e emitter) Histogram(d *metricFamily, h indexer.Histogram, labels ...string) {
	if len(h.Bounds) == 0 {
		return
	}
	count := uint64(0)
	for i, n := range h.Counts {
		count += n
		if i < len(h.Bounds) {
			e.text.add(d, "histogram", "_bucket", strconv.FormatFloat(h.Bounds[i].Seconds(), 'g', -1, 64), float64(count), labels)
		}
	}
	e.text.add(d, "histogram", "_bucket", "+Inf", float64(count), labels)
	e.text.add(d, "histogram", "_sum", "", h.Sum.Seconds(), labels)
	e.text.add(d, "histogram", "_count", "", float64(count), labels)
}

// oneIf returns 1 for true.
func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
