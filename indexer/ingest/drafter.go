package ingest

import "github.com/kvcluster/kvcluster/indexer/event"

// Suppose that a root store is followed by its continuation, although a sliding-window group lacked the window at the
// store's end. That has two explanations. Either the engine has loaded or recomputed the prefix, and a request has then
// hit it. Or the window belongs to a DFlash drafter, which a long continuation does not need, and the store is a full
// report.
//
// Ingest assumes the drafter, because that mistake can only lower scores. Only the first explanation leaves a copy for
// the engine to evict, so the eviction of that copy ends the assumption.

// maxWitnesses limits drafterSigns.witnesses. With more signs than that, the assumption lasts for the incarnation.
const maxWitnesses = 256

// groupBlock is one cache group's block on the device.
type groupBlock struct {
	group int64
	hash  uint64
}

// drafterSigns holds the root stores that suggest a drafter, and that no eviction has explained.
type drafterSigns struct {
	// witnesses has, for each such store, one block that the window lacked. The value is the number of stores that have
	// listed the block since, less its removals. It returns to 0 only if none of those stores was a report.
	witnesses map[groupBlock]int
	// lasting is set once no eviction can end the assumption: there were too many signs, or stores were missed.
	lasting bool
}

// windowOptional reports whether the engine may hit, and report, a prefix without its window.
func (d *drafterSigns) windowOptional() bool { return d.lasting || len(d.witnesses) > 0 }

// add records a root store that suggests a drafter, by a block that its window lacks. It must precede that store.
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

// observe counts a tracked group's device store or removal against the witnesses. missed is true if the slot may have
// missed stores, so that a removal proves nothing.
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
