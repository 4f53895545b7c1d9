package gossip

import (
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer/metric"
)

type stats struct {
	changes, greetings, refused, rejoins, rejoinFailed atomic.Uint64
}

// Stats holds counters since New and current gauges, for metrics.
type Stats struct {
	Alive, Known int    // nodes, this one included; Known counts the dead too
	Health       int    // see Gossip.Health
	Conflicts    int    // see Gossip.Conflicts
	Changes      uint64 // batches of changes signaled to watchers
	Greetings    uint64 // greetings served
	Refused      uint64 // refused greetings, and refused announcements of foreign nodes
	Rejoins      uint64 // nodes that were reached again by Run
	RejoinFailed uint64 // rejoin attempts that joined no node
}

// Stats returns the current counters and gauges.
func (g *Gossip) Stats() Stats {
	s := Stats{Health: g.Health(), Conflicts: len(g.Conflicts()),
		Changes: g.stats.changes.Load(), Greetings: g.stats.greetings.Load(), Refused: g.stats.refused.Load(),
		Rejoins: g.stats.rejoins.Load(), RejoinFailed: g.stats.rejoinFailed.Load()}
	for _, p := range g.Peers() {
		s.Known++
		if p.Alive {
			s.Alive++
		}
	}
	return s
}

// CollectMetrics implements metric.Source.
func (g *Gossip) CollectMetrics(out metric.Sink) {
	s := g.Stats()
	for state, n := range map[string]int{"alive": s.Alive, "dead": s.Known - s.Alive} {
		out.Gauge("kvcluster_gossip_nodes", "Nodes known to gossip, this one included.", float64(n), "state", state)
	}
	out.Gauge("kvcluster_gossip_health_score", "Local health score of the failure detector; 0 is healthy.", float64(s.Health))
	out.Gauge("kvcluster_gossip_name_conflicts", "Conflicts between nodes that use the same name.", float64(s.Conflicts))
	out.Counter("kvcluster_gossip_changes_total", "Batches of membership changes.", s.Changes)
	out.Counter("kvcluster_gossip_handshakes_total", "Join handshakes answered.", s.Greetings)
	out.Counter("kvcluster_gossip_refused_total", "Handshakes and announcements of foreign nodes.", s.Refused)
	out.Counter("kvcluster_gossip_rejoins_total", "Nodes reached again after contact was lost.", s.Rejoins)
	out.Counter("kvcluster_gossip_rejoin_failures_total", "Rejoin attempts that reached no node.", s.RejoinFailed)
}
