package server

import (
	"bufio"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/klauspost/compress/gzip"
	"github.com/prometheus/common/expfmt"

	"github.com/kvcluster/kvcluster/indexer"
)

// A node with thousands of streams has tens of thousands of series. The collector writes them as
// text directly, because the registry allocates, hashes and sorts each one. BenchmarkScrape compares the two.

// metricFamily describes a metric family for an emitter.
type metricFamily struct {
	name, help string
	labels     []string
	order      []int // of the labels, by name
}

// desc defines a metric.
func desc(name, help string, labels ...string) *metricFamily {
	def := &metricFamily{name: name, help: help, labels: labels}
	for _, label := range slices.Sorted(slices.Values(labels)) {
		def.order = append(def.order, slices.Index(labels, label))
	}
	return def
}

// exposition collects series in Prometheus's text format, which keeps each family together.
type exposition map[*metricFamily][]byte

var (
	expositions = sync.Pool{New: func() any { return exposition{} }}
	compressors = sync.Pool{New: func() any {
		z, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // the level is valid
		return z
	}}

	helpEscaper  = strings.NewReplacer(`\`, `\\`, "\n", `\n`)
	labelEscaper = strings.NewReplacer(`\`, `\\`, "\n", `\n`, `"`, `\"`)
)

// usualSample is an upper bound for most lines, in bytes.
const usualSample = 256

// add appends one sample. suffix and bound are for histograms, and otherwise empty.
func (x exposition) add(def *metricFamily, kind, suffix, bound string, v float64, values []string) {
	b := x[def]
	if cap(b)-len(b) < usualSample {
		b = slices.Grow(b, max(usualSample, 2*len(b))) // append grows large slices by only a quarter
	}
	if len(b) == 0 {
		b = append(b, "# HELP "+def.name+" "+helpEscaper.Replace(def.help)+"\n# TYPE "+def.name+" "+kind+"\n"...)
	}
	b = append(append(b, def.name...), suffix...)
	separator := byte('{')
	for _, i := range def.order {
		b = appendLabel(append(b, separator), def.labels[i], values[i])
		separator = ','
	}
	if bound != "" {
		b = appendLabel(append(b, separator), "le", bound)
		separator = ','
	}
	if separator == ',' {
		b = append(b, '}')
	}
	b = append(b, ' ')
	if v == 0 {
		b = append(b, '0')
	} else {
		b = strconv.AppendFloat(b, v, 'g', -1, 64)
	}
	x[def] = append(b, '\n')
}

func appendLabel(b []byte, name, value string) []byte {
	for i := range len(value) {
		c := value[i]
		escaped := c == '\\' || c == '"' || c == '\n'
		if escaped || c >= utf8.RuneSelf {
			value = labelEscaper.Replace(strings.ToValidUTF8(value, "\uFFFD"))
			break
		}
	}
	return append(append(append(append(b, name...), `="`...), value...), '"')
}

// scrape responds to a scrape. A collector that fails does not hide the others.
func (m *nodeMetrics) scrape(w http.ResponseWriter, r *http.Request, anonymous bool) {
	families, _ := m.registry.Gather()
	x := expositions.Get().(exposition)
	for def, b := range x {
		x[def] = b[:0]
	}
	defer expositions.Put(x)
	m.collect(emitter{text: x, anonymous: anonymous})

	w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))
	var out io.Writer = w
	if acceptsGzip(r.Header.Get("Accept-Encoding")) {
		w.Header().Set("Content-Encoding", "gzip")
		z := compressors.Get().(*gzip.Writer)
		z.Reset(w)
		defer compressors.Put(z)
		defer z.Close()
		out = z
	}
	// Writes fail only if the client is gone.
	buffered := bufio.NewWriter(out)
	defer buffered.Flush()
	for _, f := range families {
		_, _ = expfmt.MetricFamilyToText(buffered, f)
	}
	for _, def := range slices.SortedFunc(maps.Keys(x), func(a, b *metricFamily) int { return strings.Compare(a.name, b.name) }) {
		_, _ = buffered.Write(x[def])
	}
}

func acceptsGzip(header string) bool {
	for coding := range strings.SplitSeq(header, ",") {
		if name, weight, weighted := strings.Cut(coding, ";"); strings.TrimSpace(name) == "gzip" {
			q, _ := strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(weight), "q="), 64)
			return !weighted || q > 0
		}
	}
	return false
}

// emitter receives the samples of one scrape.
type emitter struct {
	text      exposition
	anonymous bool // the caller may not query, and so must learn no engine's address
}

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
