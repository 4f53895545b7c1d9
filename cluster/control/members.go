package control

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Condition is a node's current membership and health state.
type Condition string

// Values of Condition.
const (
	ConditionAlive   Condition = "alive"
	ConditionStuck   Condition = "stuck"   // alive in gossip, but fails health checks; see Reason
	ConditionDead    Condition = "dead"    // may return; its replicas are not rebuilt yet
	ConditionGone    Condition = "gone"    // dead for longer than the grace period
	ConditionLeaving Condition = "leaving" // transferring its partitions and streams
	ConditionJoining Condition = "joining" // seen in gossip, not admitted yet
	ConditionRefused Condition = "refused" // not admitted; see Reason
)

// Role is a node's role in Raft.
type Role string

// Values of Role.
const (
	RoleLeader   Role = "leader"
	RoleVoter    Role = "voter"
	RoleFollower Role = "follower" // a non-voter
	RoleNone     Role = "none"     // not a Raft server
)

// MemberInfo is one line of `kvcluster members`. It combines the log, gossip and Raft's configuration.
type MemberInfo struct {
	state.Member
	Condition Condition
	Reason    string    // why it is stuck or refused, if this node knows
	Since     time.Time // when gossip last saw it join or fail; zero if unknown
	Address   string    // its gossip address
	Role      Role
	Self      bool
	Owned     int // partitions that it owns
	Ready     int // owned partitions that are readable there
	Resyncing int // moves in progress that resync a replica to it
	Sources   int // streams that it ingests
}

// Members returns the members and the joining nodes as this node sees them, sorted by name. Only the
// leader knows which nodes are refused, and why.
func (c *Control) Members() []MemberInfo {
	v := c.View()
	peers := c.peers()
	roles := c.roles()
	c.mu.Lock()
	defer c.mu.Unlock()
	health := healthOf(c.mu.rights)
	var out []MemberInfo
	for _, m := range v.Members {
		info := MemberInfo{
			Member:    m,
			Condition: condition(m, health[m.Name]),
			Role:      cmp.Or(roles[m.ServerID], RoleNone),
			Self:      m.Name == c.cfg.Self.Name,
		}
		p, ok := peers[m.ServerID]
		if ok {
			info.Address = p.Address
			info.Since = p.Since
		}
		if m.Stuck != "" && (p.Alive || info.Self) {
			info.Condition = ConditionStuck
			info.Reason = m.Stuck
		}
		info.countWork(v)
		out = append(out, info)
	}
	for _, p := range peers {
		m, ok := v.Member(p.Name)
		listed := ok && m.ServerID == p.ServerID
		if listed || !p.Alive || v.WasRemoved(p.ServerID, p.Boot) {
			continue // already listed, dead, or removed and about to exit
		}
		info := MemberInfo{
			Member:    memberOf(p),
			Condition: ConditionJoining,
			Since:     p.Since,
			Address:   p.Address,
			Role:      cmp.Or(roles[p.ServerID], RoleNone),
		}
		info.Reason = c.mu.refused[identity{p.ServerID, p.Boot}]
		if info.Reason != "" {
			info.Condition = ConditionRefused
		}
		out = append(out, info)
	}
	slices.SortFunc(out, func(a, b MemberInfo) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ServerID, b.ServerID))
	})
	return out
}

func condition(m state.Member, h plan.Health) Condition {
	switch {
	case h == plan.Dead:
		return ConditionDead
	case h == plan.Gone:
		return ConditionGone
	case m.Phase == state.Leaving:
		return ConditionLeaving
	}
	return ConditionAlive
}

// roles returns the Raft roles by server ID. The map is empty if the configuration is unavailable.
func (c *Control) roles() map[string]Role {
	out := map[string]Role{}
	servers, err := c.deps.Log.Servers()
	if err != nil {
		return out
	}
	leader, _ := c.deps.Log.Leader()
	for _, s := range servers {
		switch {
		case s.ID == leader:
			out[string(s.ID)] = RoleLeader
		case s.Voter:
			out[string(s.ID)] = RoleVoter
		default:
			out[string(s.ID)] = RoleFollower
		}
	}
	return out
}

func (info *MemberInfo) countWork(v *state.View) {
	p := progressOf(v, info.Name)
	info.Owned = p.Partitions
	info.Sources = p.Sources
	for _, owners := range v.Owners {
		if slices.ContainsFunc(owners, func(o state.Owner) bool { return o.Boot == info.Boot && o.Name == info.Name }) {
			info.Ready++
		}
	}
	for _, j := range v.Jobs {
		for _, m := range j.Moves {
			if m.To == info.Name {
				info.Resyncing++
			}
		}
	}
}
