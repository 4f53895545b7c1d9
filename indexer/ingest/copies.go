package ingest

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// copyState follows the root stores that were not counted, and may have been second copies.
//
// No event tells such a store from a report, but other stores show which of the two an engine's clients cause. With
// reports alone, every prompt that adds no block would renew the doubt for ever. Each sign counts until the engine has
// evicted what it held at the time.
type copyState struct {
	unproved bool // blocks have lost their claims while such a copy may remain
	unkept   bool // the translator did not keep one of the stores, so it cannot tell when that ends

	evicted, peak uint64 // device blocks: all that were evicted, and the most that were held
	// evicted+1 when a request last continued its report, and when a second copy was last proved; 0 = never.
	reportAt, copyAt uint64
}

func (c *copyState) recent(at uint64) bool {
	return at > 0 && c.evicted < at+translate.RepeatTurnovers*c.peak
}

// onlyReports reports whether the engine has lately sent full reports, and has shown no second copy.
func (c *copyState) onlyReports() bool { return c.recent(c.reportAt) && !c.recent(c.copyAt) }

func (sl *Interpreter) noteRepeat(root translate.Store) {
	repeated, kept := sl.Tr.NoteRepeat(root)
	if sl.copies.onlyReports() {
		return
	}
	sl.Repeats = sl.Repeats || repeated
	if !kept {
		sl.copies.unkept = true
		sl.Doubts.Raise(catalog.DoubtUncertainCopies, indexer.Device.Mask())
	}
}

// InheritCopies follows a failover. The predecessor kept the repeated stores, so no later one ends an inherited doubt.
func (sl *Interpreter) InheritCopies(repeats bool) {
	if repeats {
		sl.Doubts.Raise(catalog.DoubtUncertainCopies, indexer.Device.Mask())
	}
	sl.copies.unkept = sl.Doubts.Has(catalog.DoubtUncertainCopies)
}

// noteCopies follows an event that has ended uncertain claims, or has proved second copies.
func (sl *Interpreter) noteCopies(out *translate.Outcome) {
	c := &sl.copies
	c.unproved = c.unproved || out.Uncertain > 0
	doubt := out.Uncertain > 0 && !c.onlyReports()
	if out.Copies > 0 {
		doubt = doubt || c.onlyReports() // the other lost blocks may be copies too
		c.copyAt = c.evicted + 1
	}
	if doubt {
		sl.Doubts.Raise(catalog.DoubtUncertainCopies, indexer.Device.Mask())
	}
}

// proveRepeats restores the repeated blocks above a device store.
func (sl *Interpreter) proveRepeats(st translate.Store) {
	st.HasParent = st.HasParent && !sl.Disordered // the store then proves only its own blocks
	out := sl.Tr.ProveRepeats(st)
	sl.N.Healed += uint64(out.Stored + out.Claimed)
	sl.N.Attached += uint64(out.Attached)
	sl.N.Shed += uint64(out.Shed)
	sl.noteCopies(&out)
}

// reviewCopies ends the doubt early once every lost block is proved or gone. No store proves a window's copies, so
// a hybrid model waits until its cache is replaced.
func (sl *Interpreter) reviewCopies(stats *translate.Stats) {
	sl.copies.peak = max(sl.copies.peak, stats.Held[indexer.Device])
	sl.Repeats = stats.Repeated > 0 && !sl.copies.onlyReports()
	sl.copies.unkept = sl.copies.unkept && sl.Doubts.All()&catalog.DoubtUncertainCopies != 0
	if sl.copies.unproved && stats.Unproved == 0 {
		sl.copies.unproved = false
		if !sl.copies.unkept && !sl.groups.hybrid {
			sl.Doubts.Set(catalog.DoubtUncertainCopies, false)
		}
	}
}
