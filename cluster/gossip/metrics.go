package gossip

import "github.com/kvcluster/kvcluster/indexer/metric"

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
