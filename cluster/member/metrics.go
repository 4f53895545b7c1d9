package member

import "github.com/kvcluster/kvcluster/indexer/metric"

// CollectMetrics implements metric.Source.
func (m *Member) CollectMetrics(out metric.Sink) {
	var stalled, full, failing float64
	if m.Stalled() != "" {
		stalled = 1
	} else {
		out.Include(m.fanout) // it takes locks that a stalled loop may hold
	}
	if m.DiskFull() {
		full = 1
	}
	if m.SnapshotFailure() != nil {
		failing = 1
	}
	out.Include(m.node, m.hub, m.owner, m.search, m.raft)
	out.Gauge("kvcluster_index_stalled", "1 while a lane or event loop of this node makes no progress.", stalled)
	out.Gauge("kvcluster_snapshot_failing", "1 if the latest index snapshot could not be written.", failing)
	out.Gauge("kvcluster_disk_full", "1 while the disk is too full for this node to append to the Raft log.", full)
	for _, x := range m.control.View().Members {
		quarantined := 0.0
		if !x.Quarantine.IsZero() {
			quarantined = 1
		}
		out.Gauge("kvcluster_member_quarantined", "1 while a member is quarantined or returning.", quarantined, "member", x.Name, "cause", x.Quarantine.Cause)
		if x.Name == m.cfg.Self.Name {
			out.Gauge("kvcluster_quarantined", "1 while this node is quarantined or returning.", quarantined)
		}
	}
	out.Gauge("kvcluster_protocol_version", "Node protocol version of the cluster.", float64(m.control.Protocol()))
	out.Gauge("kvcluster_striped_partitions", "Partitions whose stripes have different owners.", float64(m.control.View().StripedPartitions()))
}
