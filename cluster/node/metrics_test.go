package node

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/transport/link"
)

type sourceFunc func(metric.Sink)

func (f sourceFunc) CollectMetrics(out metric.Sink) { f(out) }

func wantSeries(t *testing.T, source sourceFunc, want ...string) {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(metric.Collector(source))
	w := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	for _, line := range want {
		if !strings.Contains(w.Body.String(), "\nkvcluster_"+line+"\n") {
			t.Errorf("no %s in\n%s", line, w.Body)
		}
	}
}

func TestMetricsOfReads(t *testing.T) {
	s := search.Stats{
		Local: 10, Calls: 11, Served: 12, Hedges: 4, HedgesWon: 3, Replans: 2, Failed: map[string]uint64{"timeout": 6}, ServedFailed: map[string]uint64{"behind": 8},
		Partial: map[string]uint64{"slots": 9}, Unreadable: 13, Stale: 5, Refused: 2, LeaseFailed: 14, HedgeDelay: 3 * time.Millisecond,
	}
	wantSeries(t, func(out metric.Sink) { collectReads(out, s, false) },
		`reads_total{where="local"} 10`, `reads_total{where="remote"} 11`, `reads_total{where="served"} 12`,
		`read_calls_failed_total{reason="timeout"} 6`, `served_reads_failed_total{reason="behind"} 8`,
		`read_hedges_total{outcome="sent"} 4`, `read_hedges_total{outcome="won"} 3`, `read_hedge_delay_seconds 0.003`,
		`read_replans_total 2`, `read_unreadable_slots_total 13`, `partial_reads_total{reason="slots"} 9`,
		`stale_reads_total{outcome="marked"} 3`, `stale_reads_total{outcome="refused"} 2`, `lease_failures_total 14`)
	wantSeries(t, func(out metric.Sink) { collectReads(out, s, true) },
		`stale_reads_total{outcome="marked"} 0`, `stale_reads_total{outcome="refused"} 2`)
}

func TestMetricsOfPeers(t *testing.T) {
	links := map[string]link.PeerStats{"b": {Up: true, BytesOut: 21, BytesIn: 22, WireOut: 27, CallsOut: 28}, "c": {}}
	sent := map[string]send.PeerStats{"b": {Frames: 23, Blocks: 24, Bytes: 25, ResyncBytes: 26, Known: 29}}
	wantSeries(t, func(out metric.Sink) { collectPeers(out, links, sent) },
		`link_up{peer="b"} 1`, `link_up{peer="c"} 0`,
		`link_bytes_total{direction="out",peer="b"} 21`, `link_bytes_total{direction="in",peer="b"} 22`,
		`link_wire_bytes_total{peer="b",what="sessions"} 27`, `link_wire_bytes_total{peer="b",what="calls"} 28`,
		`forwarded_frames_total{peer="b"} 23`, `forwarded_blocks_total{peer="b"} 24`, `forwarded_bytes_total{peer="b"} 25`,
		`fill_bytes_total{peer="b"} 26`, `forwarded_known_blocks_total{peer="b"} 29`)
}
