package policy

import (
	"math"

	"github.com/kvcluster/kvcluster/router/routing/recent"
)

const (
	// adapterWork is the prefill, in tokens, that takes as long as loading an adapter. Both stall the rank.
	adapterWork = 4000
	// spareShare of a candidate's traffic justifies one more holder. With less, chance would make
	// equally popular adapters displace each other.
	spareShare = 0.75
	// A burst has burstUses for each holder, and has given each burstExcess sequences more than another candidate.
	burstUses   = 2
	burstExcess = 4
	// A burst spreads to busy candidates only if it has had burstShare of the requests. Among the bursts of
	// several adapters, the loads would cost more than the balance gains.
	burstShare = 0.9
	// fadedUses is what a single use has decayed to after two windows.
	fadedUses = 0.135
	// An adapter is lasting once adapterUses.all has reached lastingShare of its limit, which takes three windows.
	lastingShare = 0.95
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
// would stay divided by adapter, however unequal their work. If the slot may not be free, fewer share it,
// and only for a lasting adapter: a new one may have no later requests.
func newLoadCosts(uses float64, lasting bool) loadCosts {
	sharers := 1.0
	if lasting {
		sharers = math.Sqrt(uses)
	}
	return loadCosts{
		AdapterFits:    adapterWork / uses,
		AdapterAbsent:  adapterWork / sharers,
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
	all   float32 // the same for all requests since its first use
	seen  uint32
}

// count records a request, and returns its costs. There are none if its adapter deserves one more holder:
// its share of the requests exceeds its holders' share of the fleet. For a burst under a new name, that
// share rises too slowly, so it is taken from the adapter's first use on.
func (a *adapters) count(p *Prompt, candidates []Candidate) loadCosts {
	window := float64(recentWindow * len(candidates))
	a.clock++
	a.all = a.all*(1-1/window) + 1
	if p.Adapter == 0 {
		return loadCosts{}
	}
	uses, sinceFirst := a.use(p.Adapter, window)
	holders, atHolder, elsewhere := adapterHolders(candidates)
	deserves := func(share float64) bool { return share*float64(len(candidates)) > holders+spareShare }
	popular := uses > usesPerHolder*holders && deserves(uses/a.all)
	pilesUp := uses > burstUses*holders && atHolder-elsewhere >= burstExcess && deserves(uses/sinceFirst)
	maySpread := elsewhere == 0 || uses/sinceFirst > burstShare
	if holders > 0 && (popular || pilesUp && maySpread) {
		return loadCosts{}
	}
	return newLoadCosts(uses, sinceFirst > lastingShare*window)
}

// use counts a request for an adapter, and returns the fields of adapterUses. One whose uses have faded counts as new.
func (a *adapters) use(adapter uint64, window float64) (uses, all float64) {
	if a.uses == nil {
		a.uses = recent.New[uint64, adapterUses](maxAdapters)
	}
	last, _ := a.uses.Get(adapter)
	decay := math.Pow(1-1/window, float64(a.clock-last.seen))
	uses = float64(last.count)*decay + 1
	all = float64(last.all)*decay + window*(1-decay)
	if uses-1 < fadedUses {
		all = uses
	}
	a.uses.Put(adapter, adapterUses{float32(uses), float32(all), a.clock})
	return uses, all
}

// adapterHolders counts the candidates that have the adapter. It also returns the sequences of the least
// busy of them, and of the least busy one that could load it.
func adapterHolders(candidates []Candidate) (holders, atHolder, elsewhere float64) {
	atHolder = math.Inf(1)
	elsewhere = math.Inf(1)
	for i := range candidates {
		switch c := &candidates[i]; c.Adapter {
		case AdapterReady:
			holders++
			atHolder = min(atHolder, float64(c.Load.requests))
		case AdapterBlocked:
		default:
			elsewhere = min(elsewhere, float64(c.Load.requests))
		}
	}
	return holders, atHolder, elsewhere
}
