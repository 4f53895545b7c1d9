package sizes

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/report"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard"
)

// Measurement is the result of one round of reports. It is immutable. member.Sizes documents the exported fields.
type Measurement struct {
	At         time.Time
	Members    map[string][]uint64
	Partitions []uint64

	held   plan.ByStripe // the per-stripe sizes behind Partitions
	loads  *plan.Loads   // held and the write rates, for the planner
	memory *plan.Headroom
}

// Memory returns the members' memory.
func (m *Measurement) Memory() *plan.Headroom { return m.memory }

func (m *Measurement) isRecent() bool { return time.Since(m.At) <= memoryValid }

// holdings is the part of a member's report that describes its replicas.
type holdings struct {
	stripes []report.Stripe
	inSync  bool // see report.Report
}

// combine sums the stripes of the members that responded. previous may be nil.
func combine(v *state.View, reports map[string]holdings, previous *Measurement, stripeFrom uint64) *Measurement {
	out := &Measurement{
		At:         time.Now(),
		Members:    map[string][]uint64{},
		Partitions: make([]uint64, len(v.Owners)),
		held:       plan.ByStripe{},
	}
	rates := plan.ByStripe{}
	for name, r := range reports {
		out.Members[name] = make([]uint64, len(v.Owners))
		for _, stripe := range r.stripes {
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
		out.keepUnconfirmed(v, reports, previous)
	}
	for p, held := range out.held {
		for _, n := range held {
			out.Partitions[p] += n
		}
	}
	out.loads = plan.NewLoads(len(v.Owners), out.held, rates, stripeFrom)
	return out
}

// keepUnconfirmed keeps stripes from shrinking while an owner's report is missing and no other owner is in sync.
// A replica that is out of sync may lack whole workers.
func (m *Measurement) keepUnconfirmed(v *state.View, reports map[string]holdings, previous *Measurement) {
	for p, before := range previous.held {
		var reported, missing, inSync shard.StripeSet
		for _, owner := range v.Owners[p] {
			r, responded := reports[owner.Name]
			if !responded {
				missing |= owner.Stripes()
				continue
			}
			reported |= owner.Stripes()
			if r.inSync {
				inSync |= owner.Stripes()
			}
		}
		confirmed := inSync | reported&^missing
		for s := range (shard.AllStripes &^ confirmed).All() {
			m.held.Of(p)[s] = max(m.held.Of(p)[s], before[s])
		}
	}
}

// memoryOf relates a member's memory to its blocks.
func memoryOf(v *state.View, name string, u budget.Usage, h holdings) plan.Memory {
	out := plan.Memory{Usage: u, OutOfSync: !h.inSync}
	for _, stripe := range h.stripes {
		out.Blocks += stripe.Held
		if p, s := stripe.Key.Split(); !v.Received(p, name).Has(s) {
			out.Former += stripe.Held
		}
	}
	return out
}
