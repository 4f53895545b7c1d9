package plan

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard"
)

// tight reports whether work should leave a member before it has to drop blocks.
func (p *planner) tight(m shard.Member) bool {
	return !m.Away && p.memory.utilizationWithout(m.Name, work{}) > budget.TightUtilization
}

// relieves reports whether a tight member should still lose some work.
func (p *planner) relieves(name string, w work) bool {
	utilization := p.memory.utilizationWithout(name, work{})
	return utilization > balanceUtilization && p.memory.utilizationWithout(name, w) < utilization
}

// vacateStreams moves streams from tight members to those with headroom. movable lists them by ingest node.
func (p *planner) vacateStreams(candidates []shard.Member, movable map[string][]stream) (out []state.Command) {
	for _, from := range candidates {
		if !p.tight(from) {
			continue
		}
		for _, s := range movable[from.Name] {
			w := p.memory.stream(s.stripe)
			if len(out) == p.MaxRebalanced || !p.relieves(from.Name, w) {
				continue
			}
			eligible := func(m shard.Member) bool { return p.getsStreams(m.Name) && !p.Streams.Unreachable[m.Name][s.id] }
			if to := p.memory.emptiest(candidates, w, balanceUtilization, eligible); to != "" {
				p.memory.move(w, from.Name, to)
				out = append(out, state.Command{Assign: &state.Assign{Source: s.id, Node: to}})
			}
		}
	}
	return out
}

// vacateReplicas moves replicas from tight members to those with headroom, the largest first. None gets closer to another
// replica of its unit.
func (p *planner) vacateReplicas(l *moveList) {
	members := p.members()
	for _, from := range members {
		if !p.tight(from) {
			continue
		}
		units := slices.DeleteFunc(slices.Clone(p.units), func(u unit) bool { return !slices.Contains(u.owners, from.Name) })
		slices.SortStableFunc(units, func(a, b unit) int { return cmp.Compare(p.size(b).replicas, p.size(a).replicas) })
		for _, u := range units {
			if !p.relieves(from.Name, p.size(u)) {
				continue
			}
			others := slices.DeleteFunc(slices.Clone(members), func(m shard.Member) bool { return m == from || !slices.Contains(u.owners, m.Name) })
			eligible := func(m shard.Member) bool {
				return p.mayReceive(u, m.Name) && overlap(m, others) <= overlap(from, others)
			}
			if to := p.memory.emptiest(members, p.size(u), balanceUtilization, eligible); to != "" {
				p.addMove(l, u, from.Name, to)
			}
		}
	}
}

func overlap(m shard.Member, others []shard.Member) (most int) {
	for _, o := range others {
		most = max(most, m.Overlap(o))
	}
	return most
}

// lightenSidelined drops the replicas of sidelined members that a healthy member has too. Their frames would fill the
// NIC through which the last replicas must leave. It reports whether such a member is still losing streams, for
// which a resync would wait.
func (p *planner) lightenSidelined(l *moveList) (evacuating bool) {
	for _, m := range p.View.Members {
		if !p.is(m.Name, roster.Sidelined) || !p.alive(m.Name) || p.noDrops {
			continue
		}
		evacuating = evacuating || p.ingestsMovableSource(m.Name) && p.homeless(m.Name).streams == 0
		for _, u := range p.units {
			healthy := func(name string) bool { return p.getsReplicas(name) && p.serves(u.partition, name) }
			if slices.Contains(u.owners, m.Name) && slices.ContainsFunc(u.owners, healthy) {
				l.add(state.Move{Partition: u.partition, Drop: m.Name, Except: ^u.stripes})
			}
		}
	}
	return evacuating
}
