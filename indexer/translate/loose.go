package translate

import (
	"maps"

	"github.com/kvcluster/kvcluster/indexer"
)

// A loose block is an inherited block whose path tag is unknown, because an earlier name of its run is dead or
// the run has no mark. It is mapped, credited and removed like any other block. However, a store that refers
// to it cannot be checked against rule N2. The translator then drops its name and treats the hash as new. If
// the hash is one of the store's blocks, it is stored again. If it is the parent, the store's blocks become
// orphans.

// looseBlock is a block that was dropped so that a store can map it again, with the tiers that it had.
type looseBlock struct {
	hash  uint64
	tiers indexer.TierMask
}

func (t *Translator) markLoose(h uint64) {
	if t.loose == nil {
		t.loose = map[uint64]struct{}{}
	}
	t.loose[h] = struct{}{}
}

func (t *Translator) isLoose(h uint64) bool {
	_, ok := t.loose[h]
	return ok
}

// dropLooseBlocks drops the loose blocks of a store and zeroes their ids. It returns them for restoreTiers.
func (t *Translator) dropLooseBlocks(s *Store, ids []uint32) (dropped []looseBlock) {
	for i, h := range s.Engines {
		if ids[i] != 0 && t.isLoose(h) {
			dropped = append(dropped, t.dropLoose(h, ids[i]))
			ids[i] = 0
		}
	}
	return dropped
}

// dropLoose drops one mapped block from all its tiers. The caller must call flushRanges afterwards.
func (t *Translator) dropLoose(h uint64, id uint32) looseBlock {
	dropped := looseBlock{h, t.blocks.tiers(id)}
	delete(t.loose, h)
	t.copies.forget(h)
	t.copies.markUncounted(h)
	t.dropTiers(id>>2, 1<<(id&3), dropped.tiers, true)
	return dropped
}

// restoreTiers claims the earlier tiers of the blocks that dropLooseBlocks or yieldToDevice has dropped. The caller
// calls it after the store has mapped those blocks again, or has made them orphans.
func (t *Translator) restoreTiers(dropped []looseBlock, out *Outcome) {
	for _, w := range dropped {
		if id := t.blocks.find(w.hash); id != 0 {
			t.claimMissingTiers(id, w.hash, w.tiers, out)
			continue
		}
		t.stats.LooseDropped++
		for tiers := w.tiers; tiers != 0; tiers &= tiers - 1 {
			t.orphans.addTier(w.hash, lowest(tiers)) // no effect unless the hash is an orphan
		}
	}
}

// forgetLoose removes those of the hashes from the loose set that are no longer mapped.
func (t *Translator) forgetLoose(hashes []uint64) {
	for _, h := range hashes {
		if t.isLoose(h) && t.blocks.find(h) == 0 {
			delete(t.loose, h)
		}
	}
}

// sweepLoose removes all unmapped hashes from the loose set.
func (t *Translator) sweepLoose() {
	maps.DeleteFunc(t.loose, func(h uint64, _ struct{}) bool { return t.blocks.find(h) == 0 })
}
