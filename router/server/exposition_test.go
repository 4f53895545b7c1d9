package server

import (
	"compress/gzip"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/kvcluster/kvcluster/indexer"
)

// TestMetricsTextEqualsTheLibrarys has the Prometheus client read the direct encoding, and write it again.
func TestMetricsTextEqualsTheLibrarys(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	f.mustPost("/register", `{"instance_id":"a\"b\\c\né","endpoint":"tcp://h:1","model_name":"other","block_size":4}`, 201)
	f.fake.stream("a\"b\\c\né", 0)
	s := f.fake.stream("1", 0)
	s.Batches, s.LastEvent, s.Rejected = 123456789, 1500*time.Millisecond, map[string]uint64{"malformed": 4, "refused": 1}
	h := indexer.Histogram{Bounds: []time.Duration{time.Microsecond, time.Second}, Counts: []uint64{5, 2, 1}, Sum: time.Second / 2}
	f.fake.status = NodeStatus{Lag: h, Stats: indexer.Stats{Lanes: []indexer.LaneStats{{CPU: -1, Apply: h}}}}
	scrape := func() string {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/metrics", nil)
		r.Header.Set("Accept-Encoding", "br, gzip;q=0.5")
		f.router.Handler().ServeHTTP(w, r)
		z, err := gzip.NewReader(w.Body)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(z)
		if err != nil {
			t.Fatal(err)
		}
		return string(body)
	}
	scrape() // leaves used buffers
	text := scrape()
	w := httptest.NewRecorder()
	libraryHandler(t, text).ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	direct := slices.Sorted(strings.Lines(text))
	library := slices.Sorted(strings.Lines(w.Body.String()))
	for i := range min(len(direct), len(library)) {
		if direct[i] != library[i] {
			t.Fatalf("got %q, want %q", direct[i], library[i])
		}
	}
	if len(direct) != len(library) || !strings.Contains(strings.Join(direct, ""), `instance_id="a\"b\\c\né"`) {
		t.Errorf("%d lines, want %d with an escaped label", len(direct), len(library))
	}
}

// replay is an unchecked collector that makes its metrics anew for each scrape.
type replay []func() prometheus.Metric

func (replay) Describe(chan<- *prometheus.Desc) {}

func (r replay) Collect(out chan<- prometheus.Metric) {
	for _, sample := range r {
		out <- sample()
	}
}

// libraryHandler serves the series of a scrape as a collector of the Prometheus client would.
func libraryHandler(t testing.TB, text string) http.Handler {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	var samples replay
	for name, family := range families {
		var desc *prometheus.Desc
		for _, m := range family.Metric {
			var labels, values []string
			for _, l := range m.Label {
				labels = append(labels, l.GetName())
				values = append(values, l.GetValue())
			}
			if desc == nil {
				desc = prometheus.NewDesc(name, family.GetHelp(), labels, nil)
			}
			samples = append(samples, func() prometheus.Metric { return constMetric(desc, m, values) })
		}
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(samples)
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
}

func constMetric(desc *prometheus.Desc, m *dto.Metric, labels []string) prometheus.Metric {
	switch {
	case m.Gauge != nil:
		return prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, m.Gauge.GetValue(), labels...)
	case m.Counter != nil:
		return prometheus.MustNewConstMetric(desc, prometheus.CounterValue, m.Counter.GetValue(), labels...)
	case m.Summary != nil:
		quantiles := map[float64]float64{}
		for _, q := range m.Summary.Quantile {
			quantiles[q.GetQuantile()] = q.GetValue()
		}
		return prometheus.MustNewConstSummary(desc, m.Summary.GetSampleCount(), m.Summary.GetSampleSum(), quantiles, labels...)
	}
	buckets := map[float64]uint64{}
	for _, b := range m.Histogram.Bucket {
		buckets[b.GetUpperBound()] = b.GetCumulativeCount()
	}
	return prometheus.MustNewConstHistogram(desc, m.Histogram.GetSampleCount(), m.Histogram.GetSampleSum(), buckets, labels...)
}

// BenchmarkScrape compares a whole scrape with what the Prometheus client needs only to encode the same series.
func BenchmarkScrape(b *testing.B) {
	for _, workers := range []int{2000, 10000} {
		c := &surveyedCluster{quietCluster: newQuietCluster(b, workers)}
		r := New(Config{}, c, slog.New(slog.DiscardHandler))
		defer r.Close()
		req := httptest.NewRequest("GET", "/metrics", nil)
		first := httptest.NewRecorder()
		r.Handler().ServeHTTP(first, req)
		for name, h := range map[string]http.Handler{"direct": r.Handler(), "library": libraryHandler(b, first.Body.String())} {
			b.Run(fmt.Sprint(name, "/", workers), func(b *testing.B) {
				b.ReportAllocs()
				before := processCPU(b)
				for b.Loop() {
					h.ServeHTTP(&httptest.ResponseRecorder{}, req) // it discards the body
				}
				b.ReportMetric(float64((processCPU(b)-before).Milliseconds())/float64(b.N), "cpu-ms/op")
			})
		}
	}
}

func TestGzipNeedsAWeightAboveZero(t *testing.T) {
	if acceptsGzip("gzip;q=0") || acceptsGzip("identity") {
		t.Error("gzip is used although it is not accepted")
	}
}
