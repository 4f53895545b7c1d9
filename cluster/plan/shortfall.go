package plan

import (
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/shard"
)

// Shortfalls returns the bytes of replicas and streams for which the members have no headroom. If there are none, it also
// returns that figure for the loss of each member whose share the others could not hold.
func Shortfalls(in Input) (now uint64, without map[string]uint64) {
	if in.Headroom == nil || !in.Headroom.scarce() {
		return 0, nil
	}
	p := newPlanner(in)
	if p.anyReceiver(func(member string) bool { return !in.Headroom.Knows(member) }) {
		return 0, nil
	}
	if now = in.Headroom.bytes(p.homeless("")); now > 0 {
		return now, nil
	}
	without = map[string]uint64{}
	for _, m := range in.View.Members {
		if bytes := in.Headroom.bytes(p.homeless(m.Name)); bytes > 0 {
			without[m.Name] = bytes
		}
	}
	return 0, without
}

// StreamsFit reports whether the other members have headroom for a member's streams.
func StreamsFit(in Input, member string) bool {
	return !in.Headroom.Binds(in.View) || newPlanner(in).homeless(member).streams == 0
}

// homeless returns the work that would fit nowhere without a member and those that get no replicas.
func (p *planner) homeless(lost string) (missing work) {
	stays := func(name string) bool { return name != lost && p.getsReplicas(name) }
	members := slices.DeleteFunc(p.members(), func(m shard.Member) bool { return !stays(m.Name) })
	if len(members) == 0 {
		return work{} // memory would not help
	}
	t := tally{p.memory.headroom, maps.Clone(p.memory.has), map[string]work{}}
	for name, w := range p.memory.leaving {
		t.has[name] = t.has[name].minus(w)
	}
	place := func(w work, limit float64, eligible func(shard.Member) bool) string {
		to := t.emptiest(members, w, limit, eligible)
		t.move(w, "", to)
		if to == "" {
			missing = missing.plus(w)
		}
		return to
	}
	for _, s := range p.View.Catalog.Sources() {
		a := p.View.Assignment(s.ID)
		if !a.Handover.Offered() && (a.Node == lost || p.Rights[a.Node].Streams == roster.Loses) {
			place(t.stream(p.View.SourceStripe(s.ID)), streamUtilization, nil)
		}
	}
	for i, owners := range p.ownersAfterJobs().Owners {
		owners = slices.DeleteFunc(owners, func(name string) bool { return !stays(name) })
		for len(owners) < min(p.View.Cluster.Replicas, len(members)) {
			owners = append(owners, place(p.size(p.units[i]), repairUtilization, func(m shard.Member) bool { return !slices.Contains(owners, m.Name) }))
		}
	}
	return missing
}
