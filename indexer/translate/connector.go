package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Offload connectors repeat the engine's hashes, but omit the salt, LoRA name or multimodal items that went
// into them. With Config.TrustDevice, only device stores determine the position of a hash, and a lower-tier
// store never taints or moves it.

// maxKeyedRoots limits keyedRoots.blocks. When it is full, the kinds in it apply to every root from then on.
const maxKeyedRoots = 4096

// keyKinds is a set of the namespace components that a store named.
type keyKinds uint8

const (
	keyedBySalt keyKinds = 1 << iota
	keyedByLora
)

// keyedRoots records the first blocks that the device tier stored with a salt or LoRA name. A Keyless store that
// begins with such a block may belong to any namespace.
type keyedRoots struct {
	blocks map[uint64]keyKinds // by local hash, computed without a namespace
	all    keyKinds            // kinds assumed for every root, after an overflow or a failover
}

// add records the first block of a device root store that names a salt or adapter.
func (k *keyedRoots) add(s *Store) {
	var kinds keyKinds
	if s.Salt != "" {
		kinds |= keyedBySalt
	}
	if s.Lora != "" {
		kinds |= keyedByLora
	}
	if kinds&^k.all == 0 {
		return
	}
	if len(k.blocks) == maxKeyedRoots {
		for _, seen := range k.blocks {
			k.all |= seen
		}
		k.blocks = nil
	}
	if k.blocks == nil {
		k.blocks = map[uint64]keyKinds{}
	}
	k.blocks[rootKey(s)] |= kinds
}

// ambiguous reports whether a Keyless root store may have omitted its namespace, because the device has stored the same
// first block with a salt or adapter that this store lacks.
func (k *keyedRoots) ambiguous(s *Store) bool {
	kinds := k.all | k.blocks[rootKey(s)]
	mayLackSalt := kinds&keyedBySalt != 0 && s.Salt == ""
	mayLackLora := kinds&keyedByLora != 0 && s.Lora == ""
	return mayLackSalt || mayLackLora
}

// rootKey identifies the first block of a root store by its tokens alone, without namespace or multimodal items.
func rootKey(s *Store) uint64 {
	c := s.Content
	c.Multimodal = nil
	return firstLocal(c, 0, blockhash.Seed)
}

// mayRelocate reports whether a lower tier may have mapped blocks of a device store in the wrong place, although the
// store does not contradict the map. That happens if the lower tier omitted the multimodal items or the salt.
func (t *Translator) mayRelocate(s *Store, at place, ids []uint32) bool {
	return s.Content.Multimodal != nil || t.inOtherPartition(s, at, ids)
}

// inOtherPartition reports whether some blocks of a store are mapped outside the store's partition. It applies to
// stores that bring their own local hashes, as Dynamo's do: another partition is the only sign that a lower tier
// computed those hashes without the salt. Moving the blocks without that sign would interrupt their claims for nothing.
func (t *Translator) inOtherPartition(s *Store, at place, ids []uint32) bool {
	if s.Content.Locals == nil || s.Count != CountNever || at.kind > atBlock { // a move loses the counts of copies
		return false
	}
	partitionOf := func(id uint32) indexer.PartitionID { return t.parts.list[t.runOf(id).part].id }
	own := t.cfg.Partition(s.Content.Locals[0])
	if at.kind == atBlock {
		own = partitionOf(at.id)
	}
	return slices.ContainsFunc(ids, func(id uint32) bool { return id != 0 && partitionOf(id) != own })
}

// yieldToDevice unmaps those hashes of a device store that only lower tiers hold, and removes such orphans, so that the
// store determines their position. It returns the hashes with their tiers, which restoreTiers claims again afterwards.
func (t *Translator) yieldToDevice(s *Store, ids []uint32) (dropped []looseBlock) {
	for i, h := range s.Engines {
		if ids[i] != 0 && !t.blocks.tiers(ids[i]).Has(indexer.Device) {
			dropped = append(dropped, t.dropLoose(h, ids[i]))
			ids[i] = 0
		} else if o, ok := t.orphans.get(h); ok && !o.tiers.Has(indexer.Device) {
			dropped = append(dropped, looseBlock{h, o.tiers})
			t.orphans.remove(h)
			t.copies.forget(h)
		}
	}
	t.flushRanges()
	return dropped
}

// yieldParent unmaps the store's parent if only lower tiers hold it, and reports whether it did.
func (t *Translator) yieldParent(s *Store) bool {
	id := t.blocks.find(s.Parent)
	if !s.HasParent || id == 0 || t.blocks.tiers(id).Has(indexer.Device) {
		return false
	}
	t.dropLoose(s.Parent, id)
	t.flushRanges()
	return true
}
