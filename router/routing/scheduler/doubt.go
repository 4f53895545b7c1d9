package scheduler

import "github.com/kvcluster/kvcluster/router/api"

// hiddenMemory is the number of responses that hiddenHits averages over.
const hiddenMemory = 64

// hiddenHits tracks the cached tokens that a rank reports beyond its scores, which suggest a tier that publishes
// no events. Every compared response counts, so the doubt ends once the engine announces that tier, or a pool
// explains the hits.
type hiddenHits struct {
	hits           uint64  // responses with an excess, since tokens last fell below one
	tokens, prompt float64 // fading sums of the excess and of the prompts
}

func (h *hiddenHits) add(o *Outcome) {
	const kept = 1 - 1.0/hiddenMemory
	h.tokens = kept*h.tokens + float64(o.Unannounced)
	h.prompt = kept*h.prompt + float64(o.Counts.ReportedPromptTokens)
	if o.Unannounced > 0 {
		h.hits++
	} else if h.tokens < 1 {
		h.hits = 0
	}
}

func (h *hiddenHits) silentTier() bool { return api.HidesHits(h.hits, h.tokens/max(h.prompt, 1)) }

// doubt returns how the rank's engine or responses contradict its scores, or "".
func (t *Target) doubt() string {
	switch {
	case t.Engine.Asleep():
		return api.DoubtAsleep
	case t.Engine.AdapterMoved():
		return api.DoubtAdapterUnproved
	case t.pullsFail() && t.state.doubt() == "":
		return api.DoubtPullsFail
	}
	return t.state.doubt()
}

// doubt returns how the rank's responses contradict its scores, or "".
func (k *rank) doubt() string {
	switch {
	case k.hidden.silentTier():
		return api.DoubtSilentTier
	case k.load.PoolUnused():
		return api.DoubtPoolUnused
	}
	return ""
}
