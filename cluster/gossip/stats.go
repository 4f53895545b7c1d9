package gossip

import "sync/atomic"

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
