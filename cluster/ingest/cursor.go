package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

// cursorState records which Cursor of an incarnation was last sent to the owners.
type cursorState struct {
	next    uint64    // batch number of the latest Cursor plus 1; 0 = none
	voided  bool      // an unsound Cursor was sent, so no other node may continue the incarnation
	at, due time.Time // when sendCursor last sent a Cursor, and when tickCursor next calls it
}

// cursorResendIntervals is the number of CursorEvery intervals after which an unchanged cursor is resent.
// Owners that were added in the meantime do not have it yet.
const cursorResendIntervals = 10

func (sl *slot) tickCursor(now time.Time) {
	if !now.Before(sl.sentCursor.due) {
		sl.sentCursor.due = now.Add(sl.src.loop.cfg.CursorEvery)
		sl.sendCursor()
	}
}

// The upper 48 bits of Cursor.Digest come from the digest of the batch's payload. The low 16 bits are the
// note: slot state as of that batch that a dump does not contain. The note is either unsound or the indexed
// cache group's number plus 1.
const (
	noGroup = 0      // no cache group has been chosen
	unsound = 0xffff // no other ingest node may continue the incarnation
	// missedNote is a flag that is set in the note unless the slot is complete. A successor that runs
	// protocol 7 heals only if it is set.
	missedNote = 0x8000
)

func noteOf(digest uint64) uint16 { return uint16(digest) }

// Unsound reports whether the cursor forbids other ingest nodes to continue its incarnation.
func (c Cursor) Unsound() bool { return noteOf(c.Digest) == unsound }

// groupOf restores the choice of cache group from a note without missedNote.
func groupOf(note uint16) (g groupFilter) {
	if note != noGroup {
		g.has, g.chosen = true, int64(note)-1
		g.kinds = map[int64]bool{g.chosen: true}
	}
	return g
}

// cursorNote returns the note for the slot's current state. If sound is false, the note is unsound.
func (sl *slot) cursorNote(sound bool) (note uint16) {
	if !sl.complete() {
		note = missedNote
	}
	switch {
	case !sound || sl.sentCursor.voided || sl.degraded != "" || sl.groups.has && sl.groups.chosen >= missedNote-2:
		return unsound
	case sl.groups.has:
		return note | (uint16(sl.groups.chosen) + 1)
	}
	return note | noGroup
}

// short reports whether the slot's stream began late and may still start over to replay older batches. Only
// a handover can pass that state on, so a failover must not continue the slot.
func (sl *slot) short() bool {
	st := sl.stream()
	return st != nil && st.Provisional()
}

// sendCursor sends the slot's cursor to the owners if it has changed or is due to be resent.
//
// Dumps do not contain orphans. The cursor therefore stays before the batch that brought the oldest orphan,
// as long as the stream still has the digest of that earlier batch. A successor that replays from there
// receives the orphans again (rule N9). Partitions that are further ahead skip those batches (rule T4).
func (sl *slot) sendCursor() {
	l, st := sl.src.loop, sl.stream()
	h, ok := sl.tr.(translate.Heir)
	if l.m.deps.Cursor == nil || !ok || sl.phase != transfer.Active || h.Inheriting() || st == nil || !st.Cursor.Set || st.Cursor.Inherited || st.Phase == sequence.Conflicted {
		return
	}
	seq, digest := st.Cursor.Seq, st.Cursor.Digest
	if at, waits := h.Orphaned(); waits {
		first := uint64(indexer.LastBatch(at))
		if d, ok := st.seen.get(first - 1); ok && first > 0 && first <= seq {
			seq, digest = first-1, d
		}
	}
	if now := l.tl.Now(); seq+1 != sl.sentCursor.next || now.Sub(sl.sentCursor.at) >= cursorResendIntervals*l.cfg.CursorEvery {
		sl.sentCursor.next, sl.sentCursor.at = seq+1, now
		l.m.deps.Cursor(sl.cursor(indexer.Sequence(seq, 0), digest, sl.cursorNote(h.Sound() && !sl.short())))
	}
}

// voidIfUnsound voids the incarnation if batch seq has made the translator unsound. It must run before the
// batch's frames are written, so that no owner has those frames without the unsound cursor.
func (sl *slot) voidIfUnsound(seq uint64) {
	if h, ok := sl.tr.(translate.Heir); ok && !sl.sentCursor.voided && !h.Sound() {
		sl.void(indexer.Sequence(seq-1, 0))
	}
}

// void sends an unsound cursor, so that no other ingest node continues this incarnation. It must precede
// any frame that makes the incarnation unsound.
func (sl *slot) void(at uint64) {
	sl.sentCursor.voided = true
	if send := sl.src.loop.m.deps.Cursor; send != nil {
		send(sl.cursor(at, 0, unsound))
	}
}

func (sl *slot) cursor(at, digest uint64, note uint16) Cursor {
	return Cursor{
		Group: sl.src.group(), Slot: indexer.Slot(sl.reg.Slot), Life: sl.reg.Life, Tenure: sl.src.epoch,
		Sequence: at, Digest: digest&^0xffff | uint64(note),
	}
}
