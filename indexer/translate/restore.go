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
	asked := make([]indexer.TierMask, 0, len(c.Engines))
	provedAt := func(i int) indexer.TierMask { // calls proved once for each block, in order
		if i == len(asked) {
			asked = append(asked, proved(c.Engines[i]))
		}
		return asked[i]
	}
	for i, h := range c.Engines {
		tiers := provedAt(i)
		id := t.blocks.find(h)
		if id != 0 && tiers != 0 && t.isLoose(h) { // a loose block cannot be a parent, so map it again
			tiers |= t.dropLoose(h, id).tiers
			t.flushRanges()
			id = 0
		}
		if id == 0 {
			looseParent := i > 0 && t.isLoose(c.Engines[i-1])
			if tiers == 0 || t.orphans.has(h) || looseParent {
				break
			}
			end := i + 1
			for t.fastPathAllowed() && end < min(len(c.Engines), i+indexer.MaxRunLength) {
				if t.blocks.find(c.Engines[end]) != 0 || !provedAt(end).Has(lowest(tiers)) {
					break
				}
				end++
			}
			t.restoreBlocks(&c, i, end, lowest(tiers), &out)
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

// restoreBlocks maps blocks [i, end) of a chain in one store, or only block i if that fails. The parent of block i must
// be mapped. One store is preferred because an owner needs several times the memory for a chain that grows by single
// blocks.
func (t *Translator) restoreBlocks(c *Chain, i, end int, tier indexer.Tier, out *Outcome) {
	at := place{kind: atRoot, ns: t.namespaces.hold(t.namespaces.internKey(namespaceKey{c.Lora, c.Salt}))}
	defer t.namespaces.release(at.ns)
	if i > 0 {
		at.kind = atBlock
		at.id = t.blocks.find(c.Engines[i-1])
	} else if c.Lora != 0 {
		t.noteAdapterRoot(c.Locals[0], c.Engines[0])
	}
	t.scratch.fresh = t.scratch.fresh[:0]
	content := blockhash.Content{Locals: c.Locals}
	extent := c.Engines[i:end]
	stored := false
	if n := len(extent); n > 1 {
		t.blocks.reserve(n)
		t.blocks.reserveUnits(n/4 + 2)
		t.blocks.locate(extent, t.scratch.probes(n))
		_, stored = t.storeExtent(at, tier, extent, content, i, true)
	}
	if !stored {
		extent = extent[:1]
		t.storeExtent(at, tier, extent, content, i, false)
	}
	out.Stored += len(extent)
	t.lacking.subtract(tier, len(extent))
	t.attach(out)
}
