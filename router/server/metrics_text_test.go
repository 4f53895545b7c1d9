package server

import (
	"compress/gzip"
	"io"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// TestMetricsTextEqualsTheLibrarys compares the direct encoding with that of the Prometheus client.
func TestMetricsTextEqualsTheLibrarys(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	f.mustPost("/register", `{"instance_id":"a\"b\\c\né","endpoint":"tcp://h:1","model_name":"other","block_size":4}`, 201)
	f.fake.stream("a\"b\\c\né", 0)
	s := f.fake.stream("1", 0)
	s.Batches, s.LastEvent, s.Rejected = 123456789, 1500*time.Millisecond, map[string]uint64{"malformed": 4, "refused": 1}
	h := indexer.Histogram{Bounds: []time.Duration{time.Microsecond, time.Second}, Counts: []uint64{5, 2, 1}, Sum: time.Second / 2}
	f.fake.status = NodeStatus{Lag: h, Stats: indexer.Stats{Lanes: []indexer.LaneStats{{CPU: -1, Apply: h}}}}
	scrape := func() []string {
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
		return slices.DeleteFunc(slices.Sorted(strings.Lines(string(body))), func(line string) bool {
			return strings.HasPrefix(line, "go_") || strings.HasPrefix(line, "process_")
		})
	}
	scrape() // leaves used buffers
	direct := scrape()
	f.router.Registry()
	library := scrape()
	for i := range min(len(direct), len(library)) {
		if direct[i] != library[i] {
			t.Fatalf("got %q, want %q", direct[i], library[i])
		}
	}
	if len(direct) != len(library) || !strings.Contains(strings.Join(direct, ""), `instance_id="a\"b\\c\né"`) {
		t.Errorf("%d lines, want %d with an escaped label", len(direct), len(library))
	}
}
