package translate

import (
	"cmp"
	"maps"
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// An engine can load other weights under the name of a LoRA adapter. Its engine hashes then change, but its events
// carry only the name, so the local hashes stay the same. A second engine hash for the same first block therefore shows
// that the adapter was reloaded. Package ingest decides what to discard.

// Translator.adapterRoots is swept of unmapped blocks once it has more entries than twice the live runs plus
// spareRoots.
const spareRoots = 64

// noteAdapterRoot records the engine hash of a prompt's first block under an adapter, by its local hash.
func (t *Translator) noteAdapterRoot(local, engine uint64) {
	if t.adapterRoots == nil {
		t.adapterRoots = map[uint64]uint64{}
	}
	t.adapterRoots[local] = engine
}

// Supersedes reports whether a root store under an adapter gives a new engine hash to a first block that is still
// mapped under an older one. It also records the new hash, so the caller must pass every device root store of an
// adapter before it applies that store.
func (t *Translator) Supersedes(root Store) bool {
	if !root.namesPartition() {
		return false
	}
	local := firstLocal(root.Content, 0, blockhash.NamespaceSeed(root.Lora, cmp.Or(root.Salt, t.cfg.Salt)))
	if t.hasBatch(t.cfg.Partition(local)) {
		return false
	}
	if len(t.adapterRoots) > 2*t.runs.live+spareRoots {
		maps.DeleteFunc(t.adapterRoots, func(_, h uint64) bool { return t.blocks.find(h) == 0 })
	}
	old, known := t.adapterRoots[local]
	t.noteAdapterRoot(local, root.Engines[0])
	return known && old != root.Engines[0] && t.blocks.find(old) != 0
}

// AdapterBlocks returns the mapped hashes of an adapter, under any salt, and those of them that begin a chain. It
// omits the partitions that have already applied the current batch.
func (t *Translator) AdapterBlocks(lora string) (engines, roots []uint64) {
	name, _ := blockhash.Namespace(lora, "")
	m := &t.blocks
	m.eachUnit(func(u uint32) {
		rec := t.runOf(u << 2)
		if t.namespaces.list[rec.ns].lora != name || t.blockHasBatch(u<<2) {
			return
		}
		for live := m.liveBits(u); live != 0; live &= live - 1 {
			id := u<<2 | uint32(bits.TrailingZeros32(live))
			engines = append(engines, m.key(id))
			if !rec.hasParent && m.pos(id) == 0 {
				roots = append(roots, m.key(id))
			}
		}
	})
	return engines, roots
}

// Discard drops blocks from all tiers, because no request can reuse them although the engine holds them. It must be
// called within a batch.
func (t *Translator) Discard(engines []uint64) (out Outcome) {
	t.mustBeOpen()
	for _, h := range engines {
		id := t.blocks.find(h)
		if id == 0 {
			continue
		}
		if t.hybrid != nil { // the groups' counts stay, and a report must not raise them
			t.copies.markUncounted(h)
		}
		delete(t.loose, h)
		t.copies.forget(h)
		t.repeats.forget(h)
		out.Dropped += t.dropTiers(id>>2, 1<<(id&3), t.blocks.tiers(id), true)
	}
	t.flushRanges()
	t.count(&out)
	return out
}
