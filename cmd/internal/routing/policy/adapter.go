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
	// AdapterAbsent means that it must load the adapter.
	AdapterAbsent
	// AdapterEvicts means that it must also unload another, which a later request may need.
	AdapterEvicts
	// AdapterBlocked means that it must first wait, because requests in flight use all its adapter slots.
	AdapterBlocked
)

// loads returns the number of loads that the request is expected to cause.
func (s AdapterState) loads() float64 { return float64(min(s, AdapterEvicts)) }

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

// count records a request. It reports whether its adapter deserves one more holder: its share of the
// requests exceeds its holders' share of the fleet.
func (a *adapters) count(p *Prompt, candidates []Candidate) (spreads bool) {
	window := float64(recentWindow * len(candidates))
	a.clock++
	a.all = a.all*(1-1/window) + 1
	if p.Adapter == 0 {
		return false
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
	return holders > 0 && uses > usesPerHolder*holders && deserved > holders+spareShare
}
