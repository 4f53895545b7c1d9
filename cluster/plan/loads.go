package plan

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

const (
	// DefaultStripeFrom is the load, in blocks, below which a partition is not worth the
	// query fan-out of stripes.
	DefaultStripeFrom = 50_000
	// busyRate is the cluster's write rate, in frame words per second, at and above which writes count as
	// much as held blocks. A stored block is two words.
	busyRate = 2_000_000
)

// ByStripe has a number for each stripe of some partitions; other partitions have zeros.
type ByStripe map[uint32]*[shard.Stripes]uint64

// Of returns the numbers of a partition, adding it if necessary.
func (b ByStripe) Of(partition uint32) *[shard.Stripes]uint64 {
	if b[partition] == nil {
		b[partition] = new([shard.Stripes]uint64)
	}
	return b[partition]
}

func (b ByStripe) total() (sum float64) {
	for _, stripes := range b {
		for _, n := range stripes {
			sum += float64(n)
		}
	}
	return sum
}

// Loads is the load of every stripe, in blocks. It is immutable.
type Loads struct {
	stripes    map[uint32]*[shard.Stripes]float64 // by partition and stripe
	partitions []float64                          // sum over each partition's stripes
	total      float64                            // sum over all partitions; equals the held blocks
	stripeFrom float64                            // minimum load at which a partition becomes hot
}

// NewLoads blends held blocks and write rates. Up to half of the total load is distributed by
// write rate; less on a quiet cluster, where rates are noise. stripeFrom 0 = DefaultStripeFrom.
func NewLoads(partitions int, held, rates ByStripe, stripeFrom uint64) *Loads {
	l := &Loads{
		stripes: map[uint32]*[shard.Stripes]float64{}, partitions: make([]float64, partitions),
		total: held.total(), stripeFrom: float64(cmp.Or(stripeFrom, DefaultStripeFrom)),
	}
	add := func(values ByStripe, factor float64) {
		for p, stripes := range values {
			if l.stripes[p] == nil {
				l.stripes[p] = new([shard.Stripes]float64)
			}
			for s, n := range stripes {
				l.stripes[p][s] += factor * float64(n)
				l.partitions[p] += factor * float64(n)
			}
		}
	}
	rate := rates.total()
	perWord := 0.5 / max(rate, busyRate)
	add(held, 1-perWord*rate)
	add(rates, perWord*l.total)
	return l
}

// Weights returns the weights of the partitions; see PartitionWeights.
func (l *Loads) Weights() []float64 {
	blocks := make([]uint64, len(l.partitions))
	for p, load := range l.partitions {
		blocks[p] = uint64(load)
	}
	return PartitionWeights(blocks)
}

// Total returns the held blocks of the cluster, each replica set counted once.
func (l *Loads) Total() float64 { return l.total }

// MaxMoves returns the bound for Input.MaxMoves, given the usual one. Every step of moves visits each slot, so
// if few partitions have any load, all move in one step. l may be nil.
func (l *Loads) MaxMoves(usual int) int {
	if l == nil || l.total == 0 {
		return usual
	}
	occupied := 0
	for _, load := range l.partitions {
		if load > 0 {
			occupied++
		}
	}
	if occupied > usual {
		return usual
	}
	return max(usual, emptyMoves)
}

// of returns the load of some stripes of a partition.
func (l *Loads) of(partition uint32, stripes shard.StripeSet) (sum float64) {
	if loads := l.stripes[partition]; loads != nil {
		for s := range stripes.All() {
			sum += loads[s]
		}
	}
	return sum
}

// HeldBalance is the fullest member's blocks over its weighted share of all replicas; 1 is even.
func HeldBalance(v *state.View, held ByStripe) float64 {
	p := newPlanner(Input{View: v, Loads: NewLoads(len(v.Owners), held, nil, 0)})
	return p.owners().Balance(p.unitLoads(), allMembers(v))
}

// WithoutVacated returns a view for Balance and HeldBalance that lacks the absent members without partitions.
// They can take no share.
func WithoutVacated(v *state.View, present func(name string) bool) *state.View {
	p, out := planner{Input: Input{View: v}}, *v
	out.Members = slices.DeleteFunc(slices.Clone(v.Members), func(m state.Member) bool { return !present(m.Name) && !p.owns(m.Name) })
	return &out
}
