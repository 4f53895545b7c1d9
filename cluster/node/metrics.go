package node

import (
	"slices"
	"sync"
	"time"

	gometrics "github.com/hashicorp/go-metrics"
	gometricsprom "github.com/hashicorp/go-metrics/prometheus"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvcluster/kvcluster/cluster/replication/send"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/transport/link"
)

// CollectMetrics implements metric.Source.
func (b *clusterBackend) CollectMetrics(out metric.Sink) {
	collectReads(out, b.m.Search().Stats(), b.cfg.Cluster.RefuseStale)
	stalled := b.m.Stalled() != ""
	collectPeers(out, b.links.get(stalled, b.m.Links), b.traffic.get(stalled, b.m.Fanout().Stats).Peers)
}

func collectReads(out metric.Sink, s search.Stats, refuseStale bool) {
	for where, n := range map[string]uint64{"local": s.Local, "remote": s.Calls, "served": s.Served} {
		out.Counter("kvcluster_reads_total", "Index reads: local, sent to other nodes (remote), or served for other nodes.", n, "where", where)
	}
	for reason, n := range s.Failed {
		out.Counter("kvcluster_read_calls_failed_total", "Read RPCs to other owners that failed.", n, "reason", reason)
	}
	for reason, n := range s.ServedFailed {
		out.Counter("kvcluster_served_reads_failed_total", "Read RPCs from other nodes that this node rejected.", n, "reason", reason)
	}
	for outcome, n := range map[string]uint64{"sent": s.Hedges, "won": s.HedgesWon} {
		out.Counter("kvcluster_read_hedges_total", "Hedged read RPCs that were sent, and those that responded first.", n, "outcome", outcome)
	}
	out.Gauge("kvcluster_read_hedge_delay_seconds", "Delay before a read is hedged to a second owner.", s.HedgeDelay.Seconds())
	out.Counter("kvcluster_read_replans_total", "Reads planned again because an owner had a newer shard map.", s.Replans)
	out.Counter("kvcluster_read_unreadable_slots_total", "Slots that an owner could not answer for.", s.Unreadable)
	for reason, n := range s.Partial {
		out.Counter("kvcluster_partial_reads_total", "Requests with a partial response.", n, "reason", reason)
	}
	marked := s.Stale - min(s.Stale, s.Refused)
	if refuseStale { // the two are not incremented together, and a counter must not fall
		marked = 0
	}
	for outcome, n := range map[string]uint64{"marked": marked, "refused": s.Refused} {
		out.Counter("kvcluster_stale_reads_total", "Requests that were marked stale or refused because the shard map was unconfirmed.", n, "outcome", outcome)
	}
	out.Counter("kvcluster_lease_failures_total", "Renewals of the lease that failed.", s.LeaseFailed)
}

func collectPeers(out metric.Sink, links map[string]link.PeerStats, sent map[string]send.PeerStats) {
	for peer, l := range links {
		up := 0.0
		if l.Up {
			up = 1
		}
		out.Gauge("kvcluster_link_up", "1 when frames can be sent to the peer.", up, "peer", peer)
		for direction, n := range map[string]uint64{"out": l.BytesOut, "in": l.BytesIn} {
			out.Counter("kvcluster_link_bytes_total", "Payload bytes of frames, resyncs and control messages. RPCs and headers are not counted.",
				n, "peer", peer, "direction", direction)
		}
		for what, n := range map[string]uint64{"sessions": l.WireOut, "calls": l.CallsOut} {
			out.Counter("kvcluster_link_wire_bytes_total", "All bytes sent to the peer above TCP, for sessions or for RPCs (calls).", n, "peer", peer, "what", what)
		}
		s := sent[peer]
		out.Counter("kvcluster_forwarded_frames_total", "Frames sent to the peer for its replicas.", s.Frames, "peer", peer)
		out.Counter("kvcluster_forwarded_blocks_total", "Stored blocks in the frames sent to the peer.", s.Blocks, "peer", peer)
		out.Counter("kvcluster_forwarded_bytes_total", "Bytes of the frames sent to the peer, including removals.", s.Bytes, "peer", peer)
		out.Counter("kvcluster_forwarded_known_blocks_total", "Forwarded blocks that the session had carried before. Each is sent as a reference, which saves 16 bytes.",
			s.Known, "peer", peer)
		out.Counter("kvcluster_fill_bytes_total", "Bytes sent to resync the peer's replicas.", s.ResyncBytes, "peer", peer)
	}
}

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
