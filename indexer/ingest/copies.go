package ingest

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// copyState decides whether uncounted root stores put the rank in doubt. Such a store is either a full report or a
// second physical copy (reports.go). If it was a copy, the first removal ends a claim on a block that the engine still
// holds, and the score is too low.
//
// No event tells the two apart, but other stores show which of them an engine's clients cause. If the engine has lately
// shown only reports, no doubt is raised. Otherwise each reported prompt that adds no block would renew the doubt for
// ever. A sign of either kind counts until the engine has replaced its cache translate.RepeatTurnovers times.
type copyState struct {
	unproved bool // blocks have lost their claims while an uncounted copy may remain
	unkept   bool // the translator has not kept some uncertain block, so it cannot tell when the doubt ends

	evicted, peak uint64 // device blocks: all that were evicted, and the most that were held
	// reportAt is evicted+1 at the time when a store last continued a report, and copyAt at the time when a second copy
	// was last proved. 0 = never.
	reportAt, copyAt uint64
	lackedAt         uint64 // likewise, for the latest sign that the slot lacks a device block
}

// recent reports whether a sign, such as reportAt, still counts.
func (c *copyState) recent(at uint64) bool {
	return at > 0 && c.evicted < at+translate.RepeatTurnovers*c.peak
}

// onlyReports reports whether the engine has lately sent full reports, and has shown no second copy.
func (c *copyState) onlyReports() bool { return c.recent(c.reportAt) && !c.recent(c.copyAt) }

// noteRepeat has the translator keep a root store that is not counted, so that its blocks can be restored if they prove
// to be second copies.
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

// InheritCopies must be called after a failover. repeats is true if the owners' cursors say that the previous ingest
// node had repeated stores. Only that node had their content, so this one cannot restore their blocks, and no later
// store ends the doubt early.
func (sl *Interpreter) InheritCopies(repeats bool) {
	if repeats {
		sl.Doubts.Raise(catalog.DoubtUncertainCopies, indexer.Device.Mask())
	}
	sl.copies.unkept = sl.Doubts.Has(catalog.DoubtUncertainCopies)
}

// noteCopies handles an event that has ended the claims of repeated blocks, or has proved that second copies exist. It
// raises the doubt about uncertain copies if the lost blocks may be such copies.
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

// proveRepeats must be called before a device store. The store proves that the engine holds its ancestors, so the
// translator restores those of them that have lost their claims.
func (sl *Interpreter) proveRepeats(st translate.Store) {
	st.HasParent = st.HasParent && !sl.Disordered // the store then proves only its own blocks
	out := sl.Tr.ProveRepeats(st)
	sl.N.Healed += uint64(out.Stored + out.Claimed)
	sl.N.Attached += uint64(out.Attached)
	sl.N.Shed += uint64(out.Shed)
	sl.noteCopies(&out)
}

// reviewCopies ends the doubt about uncertain copies once every lost block is restored or certainly evicted. No store
// proves the copies of a sliding window, so a hybrid model keeps the doubt until its cache is replaced.
func (sl *Interpreter) reviewCopies(stats *translate.Stats) {
	sl.copies.peak = max(sl.copies.peak, stats.Held[indexer.Device])
	sl.sweepFollowed()
	sl.Repeats = stats.Repeated > 0 && !sl.copies.onlyReports()
	sl.copies.unkept = sl.copies.unkept && sl.Doubts.All()&catalog.DoubtUncertainCopies != 0
	if sl.copies.unproved && stats.Unproved == 0 {
		sl.copies.unproved = false
		if !sl.copies.unkept && !sl.groups.hybrid {
			sl.Doubts.Set(catalog.DoubtUncertainCopies, false)
		}
	}
}
