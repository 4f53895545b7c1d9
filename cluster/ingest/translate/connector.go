package translate

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Offload connectors repeat the engine's hashes without the salt, the LoRA name or the
// multimodal items that went into them. With Config.TrustDevice, the device's stores decide
// where a hash is, and a lower-tier store never taints or moves it.

// maxKeyedRoots bounds keyedRoots. Beyond it, every root counts as seen.
const maxKeyedRoots = 4096

type keyKinds uint8

const (
	keyedBySalt keyKinds = 1 << iota
	keyedByLora
)

// keyedRoots remembers the first blocks that the device stored with a salt or a LoRA name.
// A keyless store that begins with such a block may belong to any namespace.
type keyedRoots struct {
	blocks map[uint64]keyKinds // by local hash without a namespace
	all    keyKinds
}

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

// ambiguous reports whether a keyless root store may have left out its namespace.
func (k *keyedRoots) ambiguous(s *Store) bool {
	kinds := k.all | k.blocks[rootKey(s)]
	return kinds&keyedBySalt != 0 && s.Salt == "" || kinds&keyedByLora != 0 && s.Lora == ""
}

func rootKey(s *Store) uint64 {
	c := s.Content
	c.Multimodal = nil
	return firstLocal(c, 0, blockhash.Seed)
}

// storeLower translates a store of a lower tier. Mapped hashes keep their place and lend
// their namespace to the others. If the event still does not fit, only its hashes count.
func (t *Translator) storeLower(s *Store, at place, out *Outcome) {
	ids := t.lookupAll(s.Engines)
	known, loose := false, s.HasParent && t.isLoose(s.Parent)
	for i, id := range ids {
		if id != 0 && !known && at.kind == atRoot {
			at.ns = t.runs.at(t.blocks.run(id)).ns
		}
		known, loose = known || id != 0, loose || id != 0 && t.isLoose(s.Engines[i])
	}
	switch {
	case at.kind == atRoot && !known && s.Keyless && t.keyed.ambiguous(s):
		out.Uncredited = len(ids)
	case t.heir != nil && t.settledStore(s, at, ids):
		t.settle(s, at, ids, out)
	case loose || at.kind == atTainted || t.contradiction(s, at, ids) != "":
		t.placeholder(s, out)
	default:
		t.scratch.fresh = t.scratch.fresh[:0]
		t.apply(s, at, ids, out)
		t.attach(out)
		t.checkTaint(out)
		t.keepBound(out)
	}
}

// yieldToDevice unmaps the hashes of a device store that only lower tiers hold, so that the
// store can place them. It returns them with their tiers, for claimAgain.
func (t *Translator) yieldToDevice(s *Store, ids []uint32) (were []looseBlock) {
	for i, h := range s.Engines {
		if ids[i] != 0 && !t.blocks.tiers(ids[i]).Has(indexer.Device) {
			were = append(were, looseBlock{h, t.blocks.tiers(ids[i])})
			t.dropLoose(h, ids[i])
			ids[i] = 0
		} else if o, ok := t.pool.get(h); ok && !o.tiers.Has(indexer.Device) {
			were = append(were, looseBlock{h, o.tiers})
			t.pool.remove(h)
			t.copies.forget(h)
		}
	}
	t.flushRanges()
	return were
}

// yieldParent unmaps a parent that only lower tiers hold, and reports whether it did.
func (t *Translator) yieldParent(s *Store) bool {
	id := t.blocks.find(s.Parent)
	if !s.HasParent || id == 0 || t.blocks.tiers(id).Has(indexer.Device) {
		return false
	}
	t.dropLoose(s.Parent, id)
	t.flushRanges()
	return true
}
