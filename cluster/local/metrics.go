package local

import "github.com/kvcluster/kvcluster/indexer/metric"

// CollectMetrics implements metric.Source.
func (n *Node) CollectMetrics(out metric.Sink) {
	out.Include(n.ingest)
}
