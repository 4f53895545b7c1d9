package sim

import (
	"math/rand/v2"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/indexer"
	eventengine "github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// offloads reports whether the engine has a connector, which announces offloaded blocks by hash alone.
func (e *engine) offloads() bool { return e.w.cfg.Offload && !e.countsCopies() && e.dynamo == nil }

func (e *engine) tiersByHash() map[uint64]indexer.TierMask {
	tiers := map[uint64]indexer.TierMask{}
	for _, c := range e.published.Claims(e.id) {
		tiers[c.Engine] = indexer.TierMask(c.Tiers)
	}
	return tiers
}

// offload copies the device's blocks of a prompt to the host or the disk. It may also evict the
// last of them, and then the removal precedes the connector's store, as in vLLM.
func (e *engine) offload(rng *rand.Rand, p *prompt) {
	tier := indexer.Host
	if !e.hybrid() && rng.IntN(2) == 0 {
		tier = indexer.Disk
	}
	var hashes []uint64
	tiers := e.tiersByHash()
	for _, h := range p.engines {
		if tiers[h].Has(indexer.Device) && !tiers[h].Has(tier) {
			hashes = append(hashes, h)
		}
	}
	if len(hashes) == 0 {
		return
	}
	e.published.Apply(e.id, model.Event{Kind: model.Stored, Tier: int(tier), Engines: hashes, Placeholder: true})
	e.begin(e.state())
	if evicted := hashes[max(0, len(hashes)-rng.IntN(4)):]; len(evicted) > 0 {
		e.remove(indexer.Device, evicted...)
	}
	e.pending = append(e.pending, encode.Event{Kind: eventengine.Stored, Hashes: hashes, Medium: e.format.Medium(tier), Group: -1})
}
