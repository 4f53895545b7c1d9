package sim

import (
	"math/rand/v2"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// A hybrid engine has a sliding-window group beside the full-attention group that the model
// knows. The window group holds a block only in a tier in which the other group holds it.
const (
	fullGroup, windowGroup = 0, 1
	// windowTokens makes a hit depend on the last two blocks.
	windowTokens = 2*blockTokens + 1
	// checkpoints is how far a tier's checkpoint bit lies above its own, in claims and in held.
	checkpoints = 2
)

// windowBlock is a block of the window group in one tier.
type windowBlock struct {
	hash uint64
	tier indexer.Tier
}

func (e *engine) hybrid() bool { return e.w.cfg.Hybrid && e.number == 0 }

// anchor is the root of the engine's blocks in the index.
func (e *engine) anchor() uint64 {
	if e.hybrid() {
		return indexer.HybridAnchor
	}
	return 0
}

func (e *engine) windowEvent(kind eventengine.Kind, tier indexer.Tier, hashes []uint64) encode.Event {
	ev := encode.Event{Kind: kind, Hashes: hashes, Medium: e.format.Medium(tier), Group: windowGroup}
	if kind == eventengine.Stored && tier == indexer.Device {
		ev.SpecKind, ev.SlidingWindow, ev.BlockSize = "sliding_window", windowTokens, blockTokens
	}
	return ev
}

// groupStores returns the empty stores that begin every batch. vLLM too names each group when it stores.
func (e *engine) groupStores() []encode.Event {
	return []encode.Event{
		{Kind: eventengine.Stored, Medium: "GPU", Group: fullGroup, SpecKind: "full_attention", BlockSize: blockTokens},
		e.windowEvent(eventengine.Stored, indexer.Device, nil),
	}
}

// storeHybrid stores the blocks in [from, to) that the tier lacks. It also stores a suffix of the range in
// the window group, which may get second copies on the device.
func (e *engine) storeHybrid(rng *rand.Rand, p *prompt, from, to int, tier indexer.Tier) {
	tiers := e.tiersByHash()
	for at := from; at < to; at++ {
		first := at
		for at < to && !tiers[p.engines[at]].Has(tier) {
			at++
		}
		if at > first {
			e.store(p, first, at, tier)
		}
	}
	var tail []uint64
	for _, h := range p.engines[max(from, to-rng.IntN(4)):to] {
		if b := (windowBlock{h, tier}); e.window[b] == 0 || e.window[b] == 1 && tier == indexer.Device {
			e.window[b]++
			tail = append(tail, h)
		}
	}
	if len(tail) > 0 {
		e.pending = append(e.pending, e.windowEvent(eventengine.Stored, tier, tail))
		e.begin(e.state())
	}
}

// removeWindow removes up to the given number of copies of each block from the window group. The
// caller records the new state.
func (e *engine) removeWindow(tier indexer.Tier, copies int, hashes ...uint64) {
	for _, h := range hashes {
		b := windowBlock{h, tier}
		for range min(copies, e.window[b]) {
			e.window[b]--
			e.pending = append(e.pending, e.windowEvent(eventengine.Removed, tier, []uint64{h}))
		}
	}
}

// checkpointBits returns the checkpoint bits of block b of a prompt.
func (e *engine) checkpointBits(p *prompt, b int) (bits uint8) {
	for tier := range indexer.Tier(checkpoints) {
		if e.window[windowBlock{p.engines[b], tier}] > 0 && e.window[windowBlock{p.engines[max(0, b-1)], tier}] > 0 {
			bits |= 1 << (tier + checkpoints)
		}
	}
	return bits
}

// claims returns what an index must hold of the engine, checkpoints included.
func (e *engine) claims() []model.Claim {
	claims := e.published.Claims(e.id)
	if !e.hybrid() {
		return claims
	}
	bits := map[uint64]uint8{}
	for _, p := range e.w.prompts {
		for b, h := range p.engines {
			bits[h] = e.checkpointBits(p, b)
		}
	}
	for i := range claims {
		claims[i].Tiers |= bits[claims[i].Engine]
	}
	return claims
}
