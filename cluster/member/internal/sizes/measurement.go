package sizes

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/budget"
	"github.com/kvcluster/kvcluster/cluster/member/internal/report"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// Measurement is the result of one round of reports. It is immutable. member.Sizes documents the exported fields.
type Measurement struct {
	At         time.Time
	Members    map[string][]uint64
	Partitions []uint64

	held   plan.ByStripe // the per-stripe sizes behind Partitions
	loads  *plan.Loads   // held and the write rates, for the planner
	memory *plan.Room
}

// Memory returns the members' memory.
func (m *Measurement) Memory() *plan.Room { return m.memory }

// combine sums the stripes of the members that responded. previous may be nil.
func combine(v *state.View, reports map[string][]report.Stripe, previous *Measurement, stripeFrom uint64) *Measurement {
	out := &Measurement{
		At:         time.Now(),
		Members:    map[string][]uint64{},
		Partitions: make([]uint64, len(v.Owners)),
		held:       plan.ByStripe{},
	}
	rates := plan.ByStripe{}
	for name, stripes := range reports {
		out.Members[name] = make([]uint64, len(v.Owners))
		for _, stripe := range stripes {
			p, s := stripe.Key.Split()
			out.Members[name][p] += stripe.Held
			if stripe.Rate > 0 {
				rates.Of(p)[s] += stripe.Rate
			}
			if stripe.Held > 0 && v.Owned(p, name).Has(s) {
				out.held.Of(p)[s] = max(out.held.Of(p)[s], stripe.Held)
			}
		}
	}
	if previous != nil {
		out.keepUnreported(v, previous)
	}
	for p, held := range out.held {
		for _, n := range held {
			out.Partitions[p] += n
		}
	}
	out.loads = plan.NewLoads(len(v.Owners), out.held, rates, stripeFrom)
	return out
}

// keepUnreported gives the stripes whose owners did not respond their previous sizes.
func (m *Measurement) keepUnreported(v *state.View, previous *Measurement) {
	for p, held := range previous.held {
		unreported := shard.AllStripes
		for name := range m.Members {
			unreported &^= v.Owned(p, name)
		}
		for s := range unreported.All() {
			m.held.Of(p)[s] = held[s]
		}
	}
}

// memoryOf relates a member's memory to its blocks.
func memoryOf(v *state.View, name string, u budget.Usage, stripes []report.Stripe) plan.Memory {
	out := plan.Memory{Usage: u}
	for _, stripe := range stripes {
		out.Blocks += stripe.Held
		if p, s := stripe.Key.Split(); !v.Received(p, name).Has(s) {
			out.Former += stripe.Held
		}
	}
	return out
}
