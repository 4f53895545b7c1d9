package metrics

import (
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// Emitter receives the samples of one scrape.
type Emitter struct{ text exposition }

// Gauge emits a gauge. labels are the values of those that d names.
func (e Emitter) Gauge(d *MetricFamily, v float64, labels ...string) {
	e.text.add(d, "gauge", "", "", v, labels)
}

// Counter emits a counter.
func (e Emitter) Counter(d *MetricFamily, v uint64, labels ...string) {
	e.text.add(d, "counter", "", "", float64(v), labels)
}

// Seconds emits a counter of time.
func (e Emitter) Seconds(d *MetricFamily, v time.Duration, labels ...string) {
	e.text.add(d, "counter", "", "", v.Seconds(), labels)
}

// Histogram emits h, unless it has no buckets.
func (e Emitter) Histogram(d *MetricFamily, h indexer.Histogram, labels ...string) {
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

// OneIf returns 1 for true.
func OneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
