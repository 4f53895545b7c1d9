package plan

import (
	"cmp"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// hotShare is the fraction of a node's share of the load at which a partition becomes hot. For a partition that
// is already striped, both this threshold and Loads.stripeFrom are halved, as hysteresis.
const hotShare = 0.25

// hot reports whether shard.Spread places a partition instead of shard.Place.
func (p *planner) hot(partition uint32) bool { return p.Loads.hot(p.View, partition) }

func (l *Loads) hot(v *state.View, partition uint32) bool {
	if l == nil {
		return false
	}
	nodes := max(1, len(v.Members))
	share := l.total * float64(min(v.Cluster.Replicas, nodes)) / float64(nodes)
	threshold := max(hotShare*share, l.stripeFrom)
	if v.Striped(partition) {
		threshold /= 2
	}
	return l.partitions[partition] >= threshold
}

// restripe widens, narrows or rearranges striped partitions. Each partition changes in one job,
// so queries never see a half-finished layout with more owners than either end has.
func (p *planner) restripe() (out []state.Command) {
	members := p.members()
	if p.Loads == nil || !p.complete(members) {
		return nil
	}
	cfg := shard.SpreadConfig{Replicas: p.View.Cluster.Replicas, Total: p.Loads.total}
	var hot []uint32
	for part := range uint32(len(p.View.Owners)) {
		if p.hot(part) {
			hot = append(hot, part)
			cfg.Hot = append(cfg.Hot, shard.HotPartition{Loads: *p.Loads.stripes[part], Owners: p.stripeOwners(part)})
		} else if p.View.Striped(part) {
			out = p.appendJob(out, part, p.narrowed(part))
		}
	}
	if len(hot) == 0 {
		return out
	}
	cfg.Ingest = p.ingestNodes()
	for i, wanted := range shard.Spread(cfg, members) {
		out = p.appendJob(out, hot[i], wanted)
	}
	return out
}

// complete reports whether all members are alive and every unit has its replicas ready on them.
// Otherwise repairs take priority over striping.
func (p *planner) complete(members []shard.Member) bool {
	staying := map[string]bool{}
	for _, m := range members {
		if m.Away {
			return false
		}
		staying[m.Name] = true
	}
	return len(members) > 0 && !slices.ContainsFunc(p.units, func(u unit) bool {
		return len(u.owners) != min(p.View.Cluster.Replicas, len(members)) ||
			slices.ContainsFunc(u.owners, func(name string) bool { return !staying[name] || !p.View.Ready(u.partition, name) })
	})
}

// ingestNodes returns, for each stripe, the node that ingests the most of its sources.
func (p *planner) ingestNodes() (nodes [shard.Stripes]string) {
	var most [shard.Stripes]int32
	for _, m := range p.View.Members {
		for s, n := range p.View.Workload(m.Name).ByStripe {
			winsTie := n > 0 && n == most[s] && xxh3.HashStringSeed(m.Name, uint64(s)) > xxh3.HashStringSeed(nodes[s], uint64(s))
			if n > most[s] || winsTie {
				nodes[s] = m.Name
				most[s] = n
			}
		}
	}
	return nodes
}

func (p *planner) stripeOwners(partition uint32) (owners shard.StripeOwners) {
	for s := range shard.AllStripes.All() {
		owners[s] = newUnit(p.View, partition, s.Set()).owners
	}
	return owners
}

// narrowed gives all stripes of a partition to the replica set that holds the most of it.
func (p *planner) narrowed(partition uint32) shard.StripeOwners {
	owners := p.stripeOwners(partition)
	held := func(set []string) (sum float64) {
		for _, name := range set {
			stripes := p.View.Owned(partition, name)
			sum += p.Loads.of(partition, stripes) + float64(stripes.Len())/shard.Stripes
		}
		return sum
	}
	best := slices.MaxFunc(owners[:], func(a, b []string) int { return cmp.Compare(held(a), held(b)) })
	for s := range owners {
		owners[s] = best
	}
	return owners
}

// appendJob appends the job that gives a partition the wanted owners, unless it has them. A stripe stays where it is
// unless it fits on all its new owners.
func (p *planner) appendJob(out []state.Command, partition uint32, wanted shard.StripeOwners) []state.Command {
	without := func(a, b []string) []string {
		return slices.DeleteFunc(slices.Clone(a), func(name string) bool { return slices.Contains(b, name) })
	}
	var moves []state.Move
	for s, now := range p.stripeOwners(partition) {
		drops := without(now, wanted[s]) // as many as there are new owners: the unit is complete
		adds, size := without(wanted[s], now), p.memory.replica(partition, shard.Stripe(s).Set())
		if slices.ContainsFunc(adds, func(to string) bool { return !p.memory.fits(to, size, balanceUtilization) }) {
			continue
		}
		for i, to := range adds {
			p.memory.move(size, drops[i], to)
			m := state.Move{Partition: partition, To: to, Drop: drops[i], Except: ^shard.Stripe(s).Set()}
			if !joinMove(moves, m) {
				moves = append(moves, m)
			}
		}
	}
	if len(moves) == 0 {
		return out
	}
	return append(out, state.Command{Begin: &state.Begin{Moves: moves}})
}
