package control

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The leader removes a dead member without an operator in three cases. All are ordinary removals:
// they need a quorum, and the removed process is never admitted again.

// maxPurgeBacklog is how many retired slot IDs a dead member may keep from reuse (rule G2).
const maxPurgeBacklog = catalog.MaxSlots / 4

// replaces reports whether a peer with an empty data directory has the name of a member that is
// dead in gossip. The peer has a new server ID, so it inherits no vote.
func replaces(v *state.View, p gossip.Peer, peers map[string]gossip.Peer) bool {
	m, ok := v.Member(p.Name)
	if !ok || m.ServerID == p.ServerID {
		return false
	}
	readyToJoin := p.Alive && p.Link != ""
	return readyToJoin && !p.HasData && !peers[m.ServerID].Alive
}

// awaitsReplacement reports whether a peer is admitted once the member with its name is removed.
func (c *Control) awaitsReplacement(p gossip.Peer, peers map[string]gossip.Peer) bool {
	return p.Name != c.cfg.Self.Name && replaces(c.View(), p, peers) && c.incompatible(p) == ""
}

// isLongDead reports whether a member has been dead for Config.RemoveAfter. Time in which it was only stuck does
// not count.
func (c *Control) isLongDead(m state.Member, p gossip.Peer) bool {
	if c.cfg.RemoveAfter <= 0 || p.Alive {
		return false
	}
	deadFor := min(time.Since(c.roster.AbsentSince(m.Name)), time.Since(p.Since))
	return deadFor >= c.cfg.RemoveAfter
}

// isIrreplaceable reports whether a member has the last replica of a partition, a stream that its engine pushes to
// that member, or a vote. A member that is gone keeps its vote only if the cluster would otherwise fall to one voter.
func (c *Control) isIrreplaceable(v *state.View, name string) bool {
	_, alone := c.soleOwnedPartition(name)
	return alone || c.votes(name) || v.Workload(name).Pushed > 0
}

// evict removes at most one dead member: one that a new node replaces, that exceeds maxPurgeBacklog, or that
// has been dead for Config.RemoveAfter.
func (c *Control) evict(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	v := c.View()
	replaced := map[string]bool{}
	for _, p := range peers {
		replaced[p.Name] = replaced[p.Name] || c.awaitsReplacement(p, peers)
	}
	for _, m := range v.Members {
		var why string
		switch h := health[m.Name]; {
		case h == plan.Alive || m.Name == c.cfg.Self.Name:
			continue
		case replaced[m.Name] && time.Since(c.roster.AbsentSince(m.Name)) >= c.cfg.StuckAfter:
			why = "a node with its name and an empty data directory replaces it"
		case h == plan.Gone && len(v.ToPurge[m.Name]) >= maxPurgeBacklog && c.mayRemove(m) == nil:
			why = "it keeps too many slot IDs from being reused"
		case h == plan.Gone && c.isLongDead(m, peers[m.ServerID]) && !c.isIrreplaceable(v, m.Name):
			why = "it has been dead for " + c.cfg.RemoveAfter.String()
		default:
			continue
		}
		c.log.Warn("removing a dead member", "member", m.Name, "reason", why)
		ctx, cancel := context.WithTimeout(ctx, commandTimeout)
		defer cancel()
		r, err := c.deps.Log.Lead(ctx, state.Command{ID: newID(), Remove: &m.Name, Boots: c.knownBootIDs(m)})
		if err != nil {
			return err
		}
		return r.Err()
	}
	return nil
}
