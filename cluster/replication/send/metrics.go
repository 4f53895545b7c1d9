package send

import "github.com/kvcluster/kvcluster/indexer/metric"

// CollectMetrics implements metric.Source.
func (f *Fanout) CollectMetrics(out metric.Sink) {
	s := f.Stats()
	var resyncs, failed, sendErrors uint64
	for _, p := range s.Peers {
		resyncs += p.Resyncs
		failed += p.FailedResyncs
		sendErrors += p.SendErrors
	}
	out.Counter("kvcluster_resyncs_total", "Replica resyncs completed by this ingest node.", resyncs)
	out.Counter("kvcluster_resync_failures_total", "Replica resyncs that failed.", failed)
	out.Counter("kvcluster_resync_overflows_total", "Resyncs that buffered too many live frames.", s.Overflows)
	out.Counter("kvcluster_resync_source_lost_total", "Resyncs whose source replica was out of sync.", s.ClosedSources)
	out.Counter("kvcluster_resync_requests_total", "Replicas that their owners reported as out of sync.", s.ResyncRequests)
	for cause, waited := range f.ResyncWaits() {
		out.Seconds("kvcluster_resync_wait_seconds_total", "Time during which a resync of this ingest node waited, by cause.", waited, "cause", cause)
	}
	out.Gauge("kvcluster_resync_buffered_bytes", "Bytes of live frames buffered until a resync ends.", float64(s.HeldBytes))
	out.Counter("kvcluster_fanout_send_errors_total", "Failed sends to owners.", sendErrors)
	out.Counter("kvcluster_fanout_stray_frames_total", "Frames of slots that this node does not ingest.", s.Strayed)
	out.Counter("kvcluster_fanout_renewals_total", "New incarnations requested because no in-sync replica was left.", s.Renewals)
	for state, n := range map[string]uint64{"in_sync": s.Open, "out_of_sync": s.Missing} {
		out.Gauge("kvcluster_fanout_replicas", "Replicas, on all owners, of the slots that this node ingests.", float64(n), "state", state)
	}
}
