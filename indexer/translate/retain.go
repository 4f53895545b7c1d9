package translate

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// BeginRetain begins to compare the slot with the whole cache of its engine or pool, as a dump or a listing has
// delivered it. Retain then drops the blocks that the cache lacks, and the caller stores the blocks that the slot
// lacks. Like a clear, BeginRetain forgets the orphans and all earlier losses. It returns the argument left for the
// first call of Retain.
func (t *Translator) BeginRetain() (left int) {
	t.mustBeOpen()
	t.heir = nil
	t.orphans.clear(indexer.AllTiers)
	t.copies.uncounted = nil
	t.lossesAtClear = t.losses()
	t.lacking = lackingCounts{}
	t.dropDoubts()
	return len(t.blocks.free)
}

// Retain visits about limit blocks, and drops each from the tiers that keep does not return. A loose block is dropped
// without asking keep, so that the caller stores it again with a known path, unless Config.RetainLoose is set. Retain
// returns the argument left for the next call, which is 0 at the end, and the number of blocks visited.
//
// Blocks may be dropped between two calls, but not stored. The scan runs from the highest chunk down, and compact moves
// units only to lower chunks, so the scan misses no block.
func (t *Translator) Retain(left, limit int, keep func(engine uint64, held indexer.TierMask) indexer.TierMask) (_, visited int, out Outcome) {
	t.mustBeOpen()
	m := &t.blocks
	for left = min(left, len(m.free)); left > 0 && visited < limit; {
		left--
		for used := m.usedUnits(left); used != 0; used &= used - 1 {
			u := uint32(left*chunkUnits + bits.TrailingZeros64(used))
			for live := m.liveBits(u); live != 0; live &= live - 1 {
				id := u<<2 | uint32(bits.TrailingZeros32(live))
				h := m.key(id)
				held := m.tiers(id)
				gone := held
				loose := t.isLoose(h)
				if !loose || t.cfg.RetainLoose {
					gone &^= keep(h, held)
				}
				if loose && gone == held {
					delete(t.loose, h)
				}
				if gone != 0 {
					out.Dropped += t.dropTiers(u, 1<<(id&3), gone, true)
				}
				visited++
			}
		}
	}
	t.flushRanges()
	t.count(&out)
	return left, visited, out
}
