package member

import "github.com/kvcluster/kvcluster/indexer/metric"

// CollectMetrics implements metric.Source.
func (m *Member) CollectMetrics(out metric.Sink) {
	out.Include(m.node, m.hub, m.fanout, m.owner, m.search, m.control, m.raft)
	out.Gauge("kvcluster_protocol_version", "Node protocol version of the cluster.", float64(m.control.Protocol()))
	out.Gauge("kvcluster_striped_partitions", "Partitions whose stripes have different owners.", float64(m.control.View().StripedPartitions()))
}
