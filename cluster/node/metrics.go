package node

import (
	"slices"
	"sync"
	"time"

	gometrics "github.com/hashicorp/go-metrics"
	gometricsprom "github.com/hashicorp/go-metrics/prometheus"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// libraryMetrics returns the sink of the Raft and memberlist libraries. They report to
// one sink per process, which must exist before they start.
var libraryMetrics = sync.OnceValues(func() (*librarySink, error) {
	sink := &librarySink{PrometheusSink: newSink(), peers: map[string]*peerSeries{}}
	cfg := gometrics.DefaultConfig("kvcluster")
	cfg.EnableHostname, cfg.EnableRuntimeMetrics = false, false
	_, err := gometrics.NewGlobal(cfg, sink)
	return sink, err
})

// newSink returns a sink whose series never expire, because an expired counter would restart from zero.
func newSink() *gometricsprom.PrometheusSink {
	sink, _ := gometricsprom.NewPrometheusSinkFrom(gometricsprom.PrometheusOpts{Registerer: prometheus.NewRegistry()}) // an empty registry has no conflict
	return sink
}

// librarySink keeps the series of each Raft peer apart, so that they can end with the peer.
type librarySink struct {
	*gometricsprom.PrometheusSink // the series without a peer

	mu    sync.Mutex
	peers map[string]*peerSeries // by server ID; guarded by mu
}

type peerSeries struct {
	sink    *gometricsprom.PrometheusSink
	updated time.Time
}

// keepNonMember is how long the hidden series of a non-member outlast their last update. It may be joining.
const keepNonMember = time.Minute

func (s *librarySink) sinkFor(labels []gometrics.Label) *gometricsprom.PrometheusSink {
	i := slices.IndexFunc(labels, func(l gometrics.Label) bool { return l.Name == "peer_id" })
	if i < 0 {
		return s.PrometheusSink
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.peers[labels[i].Value]
	if p == nil {
		p = &peerSeries{sink: newSink()}
		s.peers[labels[i].Value] = p
	}
	p.updated = time.Now()
	return p.sink
}

// AddSampleWithLabels implements gometrics.MetricSink.
func (s *librarySink) AddSampleWithLabels(key []string, value float32, labels []gometrics.Label) {
	s.sinkFor(labels).AddSampleWithLabels(key, value, labels)
}

// IncrCounterWithLabels implements gometrics.MetricSink.
func (s *librarySink) IncrCounterWithLabels(key []string, value float32, labels []gometrics.Label) {
	s.sinkFor(labels).IncrCounterWithLabels(key, value, labels)
}

// retain returns the sinks of the members, and frees those of former members.
func (s *librarySink) retain(members []state.Member) (sinks []*gometricsprom.PrometheusSink) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, p := range s.peers {
		if slices.ContainsFunc(members, func(m state.Member) bool { return m.ServerID == id }) {
			sinks = append(sinks, p.sink)
		} else if time.Since(p.updated) > keepNonMember {
			delete(s.peers, id)
		}
	}
	return sinks
}

// libraryCollector exports a librarySink for the members of one cluster.
type libraryCollector struct {
	*librarySink
	view func() *state.View
}

// Collect implements prometheus.Collector.
func (c libraryCollector) Collect(out chan<- prometheus.Metric) {
	for _, sink := range append(c.retain(c.view().Members), c.PrometheusSink) {
		sink.Collect(out)
	}
}
