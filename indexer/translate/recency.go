package translate

import (
	"cmp"
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// maxOrderedRuns bounds the result of OrderOfUse to 512 KiB.
const maxOrderedRuns = 1 << 16

// NoteUse makes the run of a block the most recently used one, so that Shed drops it and its ancestors last.
// It ignores a hash that is not mapped.
func (t *Translator) NoteUse(engine uint64) {
	if id := t.blocks.find(engine); id != 0 {
		t.runs.touch(t.runOf(id))
	}
}

// NoteNamedUse is NoteUse for an index that omits engine hashes. The translator must not have inherited its runs.
func (t *Translator) NoteNamedUse(name indexer.Name) {
	if part, ok := t.parts.byID[name.Partition()]; ok {
		if rec := t.runs.find(uint16(part), name.Run()); rec != nil && rec.extent != 0 {
			t.runs.touch(rec)
		}
	}
}

// OrderOfUse lists the most recently used runs, the oldest first. Dumps do not record use, so a handover passes this
// list to the heir, which would otherwise shed blocks in arbitrary order.
func (t *Translator) OrderOfUse() []uint64 {
	var runs []*runRecord
	t.runs.each(func(_ uint32, rec *runRecord) {
		if rec.used > 0 {
			runs = append(runs, rec)
		}
	})
	slices.SortFunc(runs, func(a, b *runRecord) int { return cmp.Compare(a.used, b.used) })
	runs = runs[max(0, len(runs)-maxOrderedRuns):]
	order := make([]uint64, len(runs))
	for i, rec := range runs {
		order[i] = t.lastingName(rec)
	}
	return order
}

// InheritOrderOfUse applies the predecessor's OrderOfUse. Call it right after Inherit. Runs that it does not list
// count as the oldest.
func (t *Translator) InheritOrderOfUse(order []uint64) {
	used := make(map[uint64]uint64, len(order))
	for _, name := range order {
		t.runs.uses++
		used[name] = t.runs.uses
	}
	t.runs.each(func(_ uint32, rec *runRecord) { rec.used = used[t.lastingName(rec)] })
}

// lastingName identifies a run by partition and run number. Unlike the index in runTable, those stay the same in an
// heir.
func (t *Translator) lastingName(rec *runRecord) uint64 {
	return uint64(t.parts.list[rec.part].id)<<32 | uint64(rec.wire)
}

// RecentlyUsed returns at most limit hashes that a tier holds and keep accepts, the most recently used last. A block
// also counts as used with the runs that branch off it. It visits every block of the tier.
func (t *Translator) RecentlyUsed(tier indexer.Tier, limit int, keep func(engine uint64) bool) []uint64 {
	used := map[uint64]uint64{}
	t.blocks.eachHeld(tier, int(t.stats.Held[tier]), func(u, set uint32) {
		for ; set != 0; set &= set - 1 {
			id := u<<2 | uint32(bits.TrailingZeros32(set))
			if h := t.blocks.key(id); keep(h) {
				used[h] = t.runOf(id).used
			}
		}
	})
	t.runs.each(func(_ uint32, rec *runRecord) {
		if own, ok := used[rec.parent]; ok && rec.hasParent {
			used[rec.parent] = max(own, rec.used)
		}
	})
	type use struct{ at, hash uint64 }
	uses := make([]use, 0, len(used))
	for h, at := range used {
		uses = append(uses, use{at, h})
	}
	slices.SortFunc(uses, func(a, b use) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.hash, b.hash)) })
	var hashes []uint64
	for _, u := range uses[max(0, len(uses)-limit):] {
		hashes = append(hashes, u.hash)
	}
	return hashes
}
