package plan

import (
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

const (
	// emptyWeight is what a partition weighs that holds nothing, in blocks. So an index that
	// is nearly empty is spread by number, and what a few blocks more or less weigh moves nothing.
	emptyWeight = 10_000
	// unevenFrom is how full the fullest member must be, over its share, before copies move
	// for what they weigh: a move costs as much as it brings soon after.
	unevenFrom = 1.2
	// worthMoving is by how much of that the moves must lower it.
	worthMoving = 0.1
)

// PartitionWeights turns the blocks that partitions hold into their weights.
func PartitionWeights(blocks []uint64) []float64 {
	out := make([]float64, len(blocks))
	for p, n := range blocks {
		out[p] = float64(n) + emptyWeight
	}
	return out
}

// Reweigh reports whether weights that have been measured should take the place of
// in.Weights: the owners are uneven by them, and moving copies would mend enough of it,
// or in.Loads, which were measured with them, call for other stripes.
// Otherwise planning goes on by the old ones, which what comes and goes every second does
// not change. Without old ones the new ones are taken.
func Reweigh(in Input, measured []float64) bool {
	if in.Weights == nil {
		return true
	}
	in.Weights = measured
	p := newPlanner(in)
	if len(p.restripe()) > 0 {
		return true
	}
	measured = p.unitWeights()
	members, now := p.members(), p.owners()
	uneven := now.Balance(measured, members)
	if uneven < unevenFrom {
		return false
	}
	wanted, err := p.placement(false, 0)
	return err == nil && wanted.Balance(measured, members) < uneven*(1-worthMoving)
}

// Balance is how much the fullest member has over its share of all copies, which follows its
// weight: 1 is even, 0 without copies. Weights are those of partitions, nil = all the same.
func Balance(v *state.View, weights []float64) float64 {
	p := newPlanner(Input{View: v, Weights: weights})
	return p.owners().Balance(p.unitWeights(), allMembers(v))
}

func allMembers(v *state.View) (out []shard.Member) {
	for _, m := range v.Members {
		out = append(out, shard.Member{Name: m.Name, Weight: m.Weight})
	}
	return out
}

// members are those that may own something: they stay and are not gone.
func (p *planner) members() (out []shard.Member) {
	for _, m := range p.View.Members {
		if m.Phase == state.Active && p.health(m.Name) != Gone {
			out = append(out, shard.Member{Name: m.Name, Zone: m.Zone, Weight: m.Weight, Away: p.health(m.Name) != Alive})
		}
	}
	return out
}
