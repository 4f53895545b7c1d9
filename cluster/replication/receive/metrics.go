package receive

import "github.com/kvcluster/kvcluster/indexer/metric"

// CollectMetrics implements metric.Source.
func (o *Owner) CollectMetrics(out metric.Sink) {
	s := o.Stats()
	out.Gauge("kvcluster_owner_sessions", "Sessions from ingest nodes.", float64(s.Sessions))
	for state, n := range map[string]int{"readable": s.Readable, "disconnected": s.Open - s.Readable, "resyncing": s.Replicas - s.Open} {
		out.Gauge("kvcluster_owner_replicas", "Replicas on this node, one per slot and partition.", float64(n), "state", state)
	}
	out.Counter("kvcluster_owner_received_bytes_total", "Payload bytes received from ingest nodes.", s.Bytes)
	out.Counter("kvcluster_owner_frames_total", "Received frames written to the index.", s.Frames)
	out.Counter("kvcluster_owner_resyncs_total", "Resyncs received completely.", s.Resyncs)
	out.Counter("kvcluster_owner_dumps_total", "Dumps made of this node's replicas.", s.Dumps)
	out.Counter("kvcluster_owner_dump_bytes_total", "Bytes of the dumps made of this node's replicas.", s.DumpBytes)
	out.Gauge("kvcluster_owner_retained_dumps", "Dumps held in memory.", float64(s.DumpsKept))
	out.Counter("kvcluster_owner_faults_total", "Frames that the index rejected.", s.Faults)
	out.Counter("kvcluster_owner_leftovers_freed_total", "Replicas that this node freed itself because it no longer owns them.", s.Swept)
	for reason, n := range s.Ignored {
		out.Counter("kvcluster_owner_ignored_messages_total", "Replication messages that were not applied.", n, "reason", reason)
	}
}
