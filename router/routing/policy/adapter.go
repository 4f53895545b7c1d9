package policy

import (
	"math"

	"github.com/kvcluster/kvcluster/router/routing/recent"
)

const (
	// adapterWork is the cost of loading a LoRA adapter, as the number of prompt tokens whose prefill takes as
	// long. Both an adapter load and a prefill stall the rank's other requests.
	adapterWork = 4000
	// spareShare is the traffic beyond its holders' fair share that an adapter needs before one more rank loads
	// it, as a share of one candidate's traffic. With a smaller margin, chance would make equally popular adapters
	// displace each other.
	spareShare = 0.75
	// An adapter's requests count as a burst once there are more than burstUses for each rank that holds the
	// adapter, and each holder runs at least burstExcess sequences more than the least busy other candidate.
	burstUses   = 2
	burstExcess = 4
	// A burst spreads to busy candidates only if its adapter has had more than burstShare of all requests since
	// its first use. When several adapters have bursts at once, loading them everywhere would cost more than the
	// balance gains.
	burstShare = 0.9
	// fadedUses is the value to which a single use has decayed after two windows. Below this count, an adapter is
	// treated as new.
	fadedUses = 0.135
	// An adapter is lasting once adapterUses.all has reached lastingShare of its limit. That takes three windows
	// from the adapter's first use.
	lastingShare = 0.95
	// maxAdapters bounds the adapters whose uses are counted.
	maxAdapters = 1 << 12
)

// AdapterState says what a candidate must do before it can use a request's LoRA adapter.
type AdapterState uint8

const (
	// AdapterReady means that the candidate has the adapter loaded, that the request needs no adapter, or that
	// nothing is known.
	AdapterReady AdapterState = iota
	// AdapterFits means that the candidate must load the adapter, and is known to have a free adapter slot.
	AdapterFits
	// AdapterAbsent means that the candidate must load the adapter, and may or may not have a free adapter slot.
	AdapterAbsent
	// AdapterEvicts means that the candidate must also unload another adapter, which a later request may need.
	AdapterEvicts
	// AdapterBlocked means that the request must first wait, because requests in flight use all of the candidate's
	// adapter slots.
	AdapterBlocked
)

// loadCosts is what a request is charged for loading its adapter, in tokens of prefill, by AdapterState.
type loadCosts [AdapterBlocked + 1]float64

// newLoadCosts returns the costs of loading an adapter that has the given number of recent uses.
//
// A load into a free slot displaces nothing and serves all later requests, so its cost is divided among the uses.
// If each request paid in full, ranks that could hold every adapter would stay divided by adapter, however unequal
// their work. If the slot may not be free, the cost is divided among fewer uses, and only for a lasting adapter,
// because a new adapter may have no later requests.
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

// adapters counts the recent requests of each adapter, to find the adapters that too few candidates have loaded.
// As with a popular prefix, charging the load in every decision would keep all of an adapter's traffic on the
// first rank that loaded it.
type adapters struct {
	uses  *recent.Map[uint64, adapterUses]
	clock uint32  // counts requests; differences survive wrapping
	all   float64 // the uses that an adapter of every request would have
}

type adapterUses struct {
	count float32 // the adapter's requests, decayed up to the clock value seen
	all   float32 // the same count for all requests since the adapter's first use
	seen  uint32
}

// count records a request, and returns what the request is charged for loading its adapter.
//
// The charge is zero if the adapter deserves one more holder, which means that its share of the requests exceeds
// its holders' share of the fleet. For a burst under a new adapter name, the share of all recent requests rises
// too slowly, so a burst's share is measured from the adapter's first use on.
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

// use counts a request for an adapter, and returns the new values of adapterUses.count and adapterUses.all. An
// adapter whose earlier uses have faded counts as new.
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

// adapterHolders counts the candidates that have the request's adapter loaded. It also returns the sequences in
// flight on the least busy holder, and on the least busy candidate that could load the adapter now.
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
