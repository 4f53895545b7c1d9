package translate

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Chain is a sequence of consecutive blocks that begins at the root.
type Chain struct {
	Engines, Locals []uint64
	Lora, Salt      uint64 // as blockhash.Namespace returns them
}

// Restore claims blocks that the engine provably holds although their stores were missed. proved returns the
// tiers in which the engine holds a block. Existing claims are kept, and orphans of restored blocks are
// attached. Restore stops at the first block that is neither mapped nor proved, or that contradicts the
// translator's state.
func (t *Translator) Restore(c Chain, proved func(hash uint64) indexer.TierMask) (out Outcome) {
	t.mustBeOpen()
	if t.heir != nil || !t.Sound() {
		return out
	}
	space := namespaceKey{c.Lora, c.Salt}
	for i, h := range c.Engines {
		tiers := proved(h)
		id := t.blocks.find(h)
		if id != 0 && tiers != 0 && t.isLoose(h) { // a loose block cannot be a parent, so map it again
			tiers |= t.dropLoose(h, id).tiers
			t.flushRanges()
			id = 0
		}
		if id == 0 {
			looseParent := i > 0 && t.isLoose(c.Engines[i-1])
			if tiers == 0 || t.pool.has(h) || looseParent {
				break
			}
			t.restoreBlock(&c, i, lowest(tiers), &out)
			id = t.blocks.find(h)
		}
		if id == 0 || t.namespaces.list[t.runOf(id).ns].namespaceKey != space {
			break
		}
		if tiers&^t.blocks.tiers(id) != 0 {
			t.claimMissingTiers(id, h, tiers, &out)
			t.flushRanges()
		}
	}
	t.enforceMaxBlocks(&out)
	t.count(&out)
	return out
}

// restoreBlock maps block i, whose parent is mapped.
func (t *Translator) restoreBlock(c *Chain, i int, tier indexer.Tier, out *Outcome) {
	at := place{kind: atRoot, ns: t.namespaces.hold(t.namespaces.internKey(namespaceKey{c.Lora, c.Salt}))}
	defer t.namespaces.release(at.ns)
	if i > 0 {
		at.kind = atBlock
		at.id = t.blocks.find(c.Engines[i-1])
	}
	t.scratch.fresh = t.scratch.fresh[:0]
	t.storeStretch(at, tier, c.Engines[i:i+1], blockhash.Content{Locals: c.Locals}, i, false)
	out.Stored++
	t.lacking.subtract(tier, 1)
	t.attach(out)
}
