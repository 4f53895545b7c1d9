package ingest

import "github.com/kvcluster/kvcluster/indexer/event"

// A root store whose window was gone, followed by its continuation, has two explanations. Either the engine has
// loaded or recomputed the prefix, and a request has then hit it. Or the window is a DFlash drafter's, which a long
// continuation does not need, and the store is a full report. Ingest assumes the second, which can only lower scores.
// Only the first leaves a copy for the engine to evict, so that eviction ends the assumption.

// maxWitnesses limits drafterSigns.witnesses. With more signs than that, the assumption lasts for the incarnation.
const maxWitnesses = 256

// groupBlock is one cache group's block on the device.
type groupBlock struct {
	group int64
	hash  uint64
}

// drafterSigns holds the root stores that suggest a drafter, and that no eviction has explained.
type drafterSigns struct {
	// witnesses has one block that was lacking for each of them. The value is the number of stores that have listed
	// it since, less its removals. It reaches 0 only if none of them was a report.
	witnesses map[groupBlock]int
	lasting   bool
}

// windowOptional reports whether the engine may hit, and report, a prefix without its window.
func (d *drafterSigns) windowOptional() bool { return d.lasting || len(d.witnesses) > 0 }

// add notes a sign, before its store is applied.
func (d *drafterSigns) add(lacking groupBlock) {
	if d.lasting || len(d.witnesses) == maxWitnesses {
		*d = drafterSigns{lasting: true}
		return
	}
	if d.witnesses == nil {
		d.witnesses = map[groupBlock]int{}
	}
	if _, known := d.witnesses[lacking]; !known {
		d.witnesses[lacking] = 0
	}
}

// observe follows a device store or removal of a group besides the indexed one. missed is true if stores may
// have been missed, so that a removal proves nothing.
func (d *drafterSigns) observe(ev *event.Event, missed bool) {
	if missed {
		*d = drafterSigns{lasting: true}
		return
	}
	for _, h := range ev.Hashes {
		block := groupBlock{ev.Group, h}
		switch stores, ok := d.witnesses[block]; {
		case !ok:
		case ev.Kind == event.Stored:
			d.witnesses[block]++
		case stores > 1:
			d.witnesses[block]--
		default:
			delete(d.witnesses, block)
		}
	}
}
