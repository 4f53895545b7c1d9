package policy

import (
	"math"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/recent"
)

const (
	// adapterWork is the prefill, in tokens, that takes as long as loading an adapter. Both stall the rank.
	adapterWork = 4000
	// spareShare of a candidate's traffic justifies one more holder. With less, chance would make
	// equally popular adapters displace each other.
	spareShare = 0.75
	// maxAdapters bounds the adapters whose uses are counted.
	maxAdapters = 1 << 12
)

// AdapterState says what a candidate must do before it can use a request's LoRA adapter.
type AdapterState uint8

const (
	// AdapterReady means that it has the adapter loaded, that the request needs none, or that nothing is known.
	AdapterReady AdapterState = iota
	// AdapterFits means that it must load the adapter, and is known to have a free slot.
	AdapterFits
	// AdapterAbsent means that it must load the adapter, and may have a free slot.
	AdapterAbsent
	// AdapterEvicts means that it must also unload another, which a later request may need.
	AdapterEvicts
	// AdapterBlocked means that it must first wait, because requests in flight use all its adapter slots.
	AdapterBlocked
)

// loadCosts is what a request is charged for loading its adapter, in tokens of prefill, by AdapterState.
type loadCosts [AdapterBlocked + 1]float64

// newLoadCosts returns the costs for an adapter with some recent uses. A load into a free slot displaces
// nothing and serves all later requests, so they share it. Otherwise ranks that could hold every adapter
// would stay divided by adapter, however unequal their work.
func newLoadCosts(uses float64) loadCosts {
	return loadCosts{
		AdapterFits:    adapterWork / uses,
		AdapterAbsent:  adapterWork,
		AdapterEvicts:  2 * adapterWork,
		AdapterBlocked: 2 * adapterWork,
	}
}

// adapters finds the adapters that too few candidates have loaded. As with a popular prefix,
// charging the load in every decision would keep all their traffic on the first holder.
type adapters struct {
	uses  *recent.Map[uint64, adapterUses]
	clock uint32  // counts requests; differences survive wrapping
	all   float64 // the uses that an adapter of every request would have
}

type adapterUses struct {
	count float32 // decayed up to seen
	seen  uint32
}

// count records a request, and returns its costs. There are none if its adapter deserves one more holder:
// its share of the requests exceeds its holders' share of the fleet.
func (a *adapters) count(p *Prompt, candidates []Candidate) loadCosts {
	window := float64(recentWindow * len(candidates))
	a.clock++
	a.all = a.all*(1-1/window) + 1
	if p.Adapter == 0 {
		return loadCosts{}
	}
	if a.uses == nil {
		a.uses = recent.New[uint64, adapterUses](maxAdapters)
	}
	last, _ := a.uses.Get(p.Adapter)
	uses := float64(last.count)*math.Pow(1-1/window, float64(a.clock-last.seen)) + 1
	a.uses.Put(p.Adapter, adapterUses{float32(uses), a.clock})
	holders := 0.0
	for i := range candidates {
		if candidates[i].Adapter == AdapterReady {
			holders++
		}
	}
	deserved := uses / a.all * float64(len(candidates))
	if holders > 0 && uses > usesPerHolder*holders && deserved > holders+spareShare {
		return loadCosts{}
	}
	return newLoadCosts(uses)
}
