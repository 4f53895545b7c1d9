package translate

import (
	"cmp"
	"slices"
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

// OrderOfUse lists the most recently used runs for an heir, the oldest first.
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

// lastingName identifies a run as its owners do: by partition and run number.
func (t *Translator) lastingName(rec *runRecord) uint64 {
	return uint64(t.parts.list[rec.part].id)<<32 | uint64(rec.wire)
}
