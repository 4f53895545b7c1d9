package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/ingest/translate"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

// toldCursor is what the owners have been told of an incarnation's progress.
type toldCursor struct {
	next    uint64 // sequence of the latest Cursor, plus 1
	voided  bool   // they know that nobody can continue it
	at, due time.Time
}

// retell is the number of CursorEvery intervals after which an unchanged cursor is sent again:
// owners that came later do not have it.
const retell = 10

func (sl *slot) tickCursor(now time.Time) {
	if !now.Before(sl.told.due) {
		sl.told.due = now.Add(sl.src.loop.cfg.CursorEvery)
		sl.tellCursor()
	}
}

// The low 16 bits of a Cursor's digest say what is known of the slot besides its blocks
// as of that batch: the cache group that is indexed, or that the life cannot be continued
// by anybody else. The other 48 are those of the payload's digest.
const (
	noGroup = 0
	unsound = 0xffff // otherwise the number of the group plus 1
	// missedNote is added to the group unless the slot is complete. Heirs of protocol 7
	// heal only with it.
	missedNote = 0x8000
)

func noteOf(digest uint64) uint16 { return uint16(digest) }

func groupOf(note uint16) (g groupFilter) {
	if note != noGroup {
		g.has, g.chosen = true, int64(note)-1
		g.kinds = map[int64]bool{g.chosen: true}
	}
	return g
}

func (sl *slot) cursorNote(sound bool) (note uint16) {
	if !sl.complete() {
		note = missedNote
	}
	switch {
	case !sound || sl.told.voided || sl.degraded != "" || sl.groups.has && sl.groups.chosen >= missedNote-2:
		return unsound
	case sl.groups.has:
		return note | (uint16(sl.groups.chosen) + 1)
	}
	return note | noGroup
}

// short says whether the slot's stream may yet start over for older batches. Only a handover
// can pass that on, so a failover must not continue the slot.
func (sl *slot) short() bool {
	st := sl.stream()
	return st != nil && st.Provisional()
}

// tellCursor tells the owners how far the slot has come, if they do not know yet. Blocks
// whose parent is not known are in no dump, so the cursor stays before the batch that brought
// the oldest of them, as far back as batches are remembered: a replay from there brings them
// again, and changes nothing in partitions that are further (rule T4). This stands for
// rule N9.
func (sl *slot) tellCursor() {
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
	if now := l.tl.Now(); seq+1 != sl.told.next || now.Sub(sl.told.at) >= retell*l.cfg.CursorEvery {
		sl.told.next, sl.told.at = seq+1, now
		l.m.deps.Cursor(sl.cursor(indexer.Sequence(seq, 0), digest, sl.cursorNote(h.Sound() && !sl.short())))
	}
}

// tellUnsound tells them, before the frames of the batch at hand, that nobody can go on
// with this life: so no owner ever has frames of it that do not say so.
func (sl *slot) tellUnsound(seq uint64) {
	if h, ok := sl.tr.(translate.Heir); ok && !sl.told.voided && !h.Sound() {
		sl.void(indexer.Sequence(seq-1, 0))
	}
}

// void tells the owners that nobody can go on with this life. It comes before any frame
// that makes it so.
func (sl *slot) void(at uint64) {
	sl.told.voided = true
	if tell := sl.src.loop.m.deps.Cursor; tell != nil {
		tell(sl.cursor(at, 0, unsound))
	}
}

func (sl *slot) cursor(at, digest uint64, note uint16) Cursor {
	return Cursor{
		Group: sl.src.group(), Slot: indexer.Slot(sl.reg.Slot), Life: sl.reg.Life, Tenure: sl.src.tenure,
		Sequence: at, Digest: digest&^0xffff | uint64(note),
	}
}
