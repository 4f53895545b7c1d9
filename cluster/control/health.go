package control

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// followRoster brings the roster up to date. It returns the view that it used, and the rights and health of its members.
func (c *Control) followRoster(peers map[string]gossip.Peer) (*state.View, map[string]roster.Rights, map[string]plan.Health) {
	v := c.View()
	c.roster.Follow(time.Now(), v, sightings(c.cfg.Self, peers))
	rights := c.roster.Rights()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.rights = rights
	return v, rights, healthOf(rights)
}

// sightings looks members up among the peers. A peer with a member's name but another server ID is a different node.
func sightings(self state.Member, peers map[string]gossip.Peer) func(state.Member) roster.Sighting {
	return func(m state.Member) roster.Sighting {
		if m.Name == self.Name {
			return roster.Sighting{Alive: true, Boot: m.Boot}
		}
		p := peers[m.ServerID]
		return roster.Sighting{Alive: p.Alive && p.Name == m.Name, Boot: p.Boot}
	}
}

// rightsOf returns a member's rights. The member may be from a later view than the roster has seen.
func (c *Control) rightsOf(m state.Member) roster.Rights {
	return roster.RightsOf(m, c.latestRights()[m.Name].States)
}

// latestRights returns the members' rights as of the latest step. The result must not be modified.
func (c *Control) latestRights() map[string]roster.Rights {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.rights
}

func healthOf(rights map[string]roster.Rights) map[string]plan.Health {
	out := make(map[string]plan.Health, len(rights))
	for name, r := range rights {
		switch {
		case r.Alive():
			out[name] = plan.Alive
		case r.States.Any(roster.Gone):
			out[name] = plan.Gone
		default:
			out[name] = plan.Dead
		}
	}
	return out
}
