package node

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/router/api"
)

// EventsLost implements server.Cluster.
func (b *clusterBackend) EventsLost(group uint32) api.EventsLost {
	return eventsLost(b.m.AppendCleared(nil), group)
}

// eventsLost sums the reports of all ingest loops for one index group.
func eventsLost(all []stream.Cleared, group uint32) (lost api.EventsLost) {
	for _, c := range all {
		if uint32(c.Group) != group {
			continue
		}
		lost.Ranks += c.Ranks
		for _, worker := range c.Workers {
			if len(lost.Instances) < stream.MaxClearedNames && !slices.Contains(lost.Instances, worker) {
				lost.Instances = append(lost.Instances, worker)
			}
		}
	}
	slices.Sort(lost.Instances)
	return lost
}
