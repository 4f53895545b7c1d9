package control

import (
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// tracker derives member health from gossip over time. Every node runs one, so that a new leader knows
// how long each member has been dead. It belongs to the goroutine of Run.
type tracker struct {
	self              string               // this node's name
	grace, startGrace time.Duration        // Config.Grace and Config.StartGrace
	start             time.Time            // when the tracker was created
	dead              map[string]time.Time // when each member was first seen dead or stuck, by name
	seenAlive         map[string]bool      // members that this process has seen alive, by name
}

func newTracker(cfg Config, now time.Time) *tracker {
	return &tracker{
		self: cfg.Self.Name, grace: cfg.Grace, startGrace: cfg.StartGrace,
		start: now, dead: map[string]time.Time{}, seenAlive: map[string]bool{},
	}
}

// update returns the health of every member, given the peers by server ID. A peer with a member's name
// but another server ID is a different node. A stuck member counts as dead.
func (t *tracker) update(now time.Time, members []state.Member, peers map[string]gossip.Peer) map[string]plan.Health {
	out := make(map[string]plan.Health, len(members))
	for _, m := range members {
		if p := peers[m.ServerID]; m.Name == t.self || p.Alive && p.Name == m.Name {
			t.seenAlive[m.Name] = true
			if m.Stuck == "" {
				delete(t.dead, m.Name)
				out[m.Name] = plan.Alive
				continue
			}
		}
		since, known := t.dead[m.Name]
		if !known {
			since = now
			t.dead[m.Name] = now
		}
		switch {
		case !t.seenAlive[m.Name] && now.Before(t.start.Add(t.startGrace)):
			out[m.Name] = plan.Alive // gossip may not have discovered it yet
		case now.Sub(since) >= t.grace:
			out[m.Name] = plan.Gone
		default:
			out[m.Name] = plan.Dead
		}
	}
	// Forget former members.
	maps.DeleteFunc(t.dead, func(name string, _ time.Time) bool { _, member := out[name]; return !member })
	maps.DeleteFunc(t.seenAlive, func(name string, _ bool) bool { _, member := out[name]; return !member })
	return out
}
