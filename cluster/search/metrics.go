package search

import "github.com/kvcluster/kvcluster/indexer/metric"

// ownerBounds are the upper bounds of the histogram of owners per request.
var ownerBounds = [...]int{1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 64}

// CollectMetrics implements metric.Source.
func (s *Search) CollectMetrics(out metric.Sink) {
	cumulative := map[float64]uint64{}
	count := uint64(0)
	for i := range s.count.byOwners {
		count += s.count.byOwners[i].Load()
		if i < len(ownerBounds) {
			cumulative[float64(ownerBounds[i])] = count
		}
	}
	out.Histogram("kvcluster_query_owners", "Owners asked per query, including this node, hedges and retries.",
		count, float64(s.count.owners.Load()), cumulative)
}
