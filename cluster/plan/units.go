package plan

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// unit is what shard.Place places as one: a whole partition, or one stripe of a striped one.
type unit struct {
	partition uint32
	stripes   shard.StripeSet
	owners    []string
}

// unitsOf lists the units. Unit p belongs to partition p, so that placement by number does not
// depend on which partitions are striped; further stripes follow at the end.
func unitsOf(v *state.View, striped func(partition uint32) bool) []unit {
	units := make([]unit, len(v.Owners))
	for p := range uint32(len(v.Owners)) {
		if !striped(p) {
			units[p] = newUnit(v, p, shard.AllStripes)
			continue
		}
		units[p] = newUnit(v, p, shard.Stripe(0).Set())
		for s := shard.Stripe(1); s < shard.Stripes; s++ {
			units = append(units, newUnit(v, p, s.Set()))
		}
	}
	return units
}

func newUnit(v *state.View, partition uint32, stripes shard.StripeSet) unit {
	u := unit{partition, stripes, make([]string, 0, len(v.Owners[partition]))}
	for _, o := range v.Owners[partition] {
		if o.Stripes()&stripes != 0 {
			u.owners = append(u.owners, o.Name)
		}
	}
	return u
}

// owners returns the current placement of the units.
func (p *planner) owners() shard.Placement {
	now := shard.Placement{Owners: make([][]string, len(p.units))}
	for i, u := range p.units {
		now.Owners[i] = slices.Clone(u.owners)
	}
	return now
}

// size returns what a new replica of a unit would hold. That is nothing if all its ready owners are Gone. One that is
// only dead counts, because it may be cut off from the leader, and resume during the move.
func (p *planner) size(u unit) work {
	mayResume := func(name string) bool { return p.View.Ready(u.partition, name) && !p.is(name, roster.Gone) }
	if p.memory.headroom == nil || !slices.ContainsFunc(u.owners, mayResume) {
		return work{}
	}
	return p.memory.replica(u.partition, u.stripes)
}

func (p *planner) served(u unit) bool {
	return slices.ContainsFunc(u.owners, func(name string) bool { return p.serves(u.partition, name) })
}

// pinned marks the units that only restripe may move for balance.
func (p *planner) pinned() []bool {
	out := make([]bool, len(p.units))
	for i, u := range p.units {
		out[i] = u.stripes != shard.AllStripes || p.hot(u.partition)
	}
	return out
}

// lightShare bounds the fraction of the total load that all light partitions have together.
const lightShare = 0.05

// light marks the nearly empty partitions beside a hot one. Their true loads would let a slight
// excess of stripes drive them all off a member.
func (p *planner) light() []bool {
	if !p.anyHot() {
		return nil
	}
	below := max(lightShare*p.Loads.total, p.Loads.stripeFrom) / float64(len(p.View.Owners))
	out := make([]bool, len(p.units))
	for i, u := range p.units {
		out[i] = u.stripes == shard.AllStripes && p.Loads.partitions[u.partition] < below
	}
	return out
}

func (p *planner) anyHot() bool {
	return slices.ContainsFunc(p.units, func(u unit) bool { return p.hot(u.partition) })
}

// unitWeights returns the weights for shard.Place. Beside a hot partition they are the true
// loads, because emptyWeight would move cold partitions onto nodes that its stripes already load fully.
func (p *planner) unitWeights() []float64 {
	if p.anyHot() {
		return p.unitLoads()
	}
	out := make([]float64, len(p.units))
	for i, u := range p.units {
		out[i] = float64(u.stripes.Len()) / shard.Stripes
		if int(u.partition) < len(p.Weights) {
			out[i] *= p.Weights[u.partition]
		}
	}
	return out
}

func (p *planner) unitLoads() []float64 {
	out := make([]float64, len(p.units))
	for i, u := range p.units {
		out[i] = p.Loads.of(u.partition, u.stripes)
	}
	return out
}
