package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Cursor tells the owners how far a slot's stream has come: the frames written before the cursor contain every batch up
// to Sequence. After a failover, the successor resumes the stream at the lowest cursor that the owners have.
type Cursor struct {
	Group                        indexer.GroupID
	Slot                         indexer.Slot
	Incarnation, AssignmentEpoch uint64
	Sequence                     uint64 // encoded by indexer.Sequence
	// The upper 48 bits of Digest come from the digest of the batch, with which a successor proves that the engine has
	// not restarted. The low 16 bits are the "note": the slot's state as of that batch, as far as a dump does not
	// contain it. The note is noteUnsound, noteGapped, or the number of the indexed cache group plus 1, with the other
	// constants as flags.
	Digest uint64
}

const (
	noteUnsound = 0xffff // no other ingest node may continue the incarnation
	noteGapped  = 0xfffe // see Sequencer.Gapped
	noteMissed  = 0x8000 // the slot is not complete

	noteDisordered = 0x4000 // Incarnation.Disordered
	noteRepeats    = 0x2000 // Incarnation.Repeats
	noteDoubted    = 0x1000 // see flagDoubts
	noteReported   = 0x0800 // Incarnation.DoubtsCommitted; only with noteMissed
	noteUnproved   = 0x0400 // see flagDoubts
)

// Unsound reports whether no other ingest node may continue the incarnation.
func (c Cursor) Unsound() bool { return uint16(c.Digest) == noteUnsound }

// Gapped reports whether the slot has kept its blocks across missing batches.
func (c Cursor) Gapped() bool { return uint16(c.Digest) == noteGapped }

// Missed reports whether a successor lacks blocks that the engine holds. For an engine that can dump its cache, it
// reports Incarnation.Lacks.
func (c Cursor) Missed() bool { return c.Digest&noteMissed != 0 }

// MissedUnreported reports whether Missed is true, and the catalog may lack the doubt that says so.
func (c Cursor) MissedUnreported() bool {
	return c.Missed() && (c.Gapped() || c.Digest&noteReported == 0)
}

// Disordered reports whether the engine was seen to store a block below one that it had evicted.
func (c Cursor) Disordered() bool { return !c.Gapped() && c.Digest&noteDisordered != 0 }

// Repeats reports whether the engine may hold second copies that were not counted.
func (c Cursor) Repeats() bool { return !c.Gapped() && c.Digest&noteRepeats != 0 }

// Doubted reports whether the frames after the cursor may lack blocks, under a doubt that Raft had not committed yet.
func (c Cursor) Doubted() bool { return !c.Gapped() && c.Digest&noteDoubted != 0 }

// AdapterUnproved reports whether a batch after the cursor has reloaded an adapter, and Raft had not committed that
// doubt yet.
func (c Cursor) AdapterUnproved() bool { return !c.Gapped() && c.Digest&noteUnproved != 0 }

// CacheGroup returns the indexed cache group, or -1 if none was chosen.
func (c Cursor) CacheGroup() int64 {
	if c.Gapped() {
		return -1
	}
	return int64(uint16(c.Digest)&^(noteMissed|noteDisordered|noteRepeats|noteDoubted|noteReported|noteUnproved)) - 1
}

// note returns the note for the slot's current state. Here and below, group is the indexed cache group, or -1. sound is
// false if the caller knows a reason why no successor may continue the incarnation.
func (s *SlotWriter) note(group int64, sound bool) uint16 {
	switch {
	case !sound || s.sent.voided || s.Degraded != "":
		return noteUnsound
	case group >= noteUnproved-3: // the number does not fit into the note
		return noteUnsound
	case s.loaded != nil:
		return noteUnsound
	case s.gapped():
		return noteGapped
	}
	note := uint16(group + 1)
	if s.incomplete() {
		note |= noteMissed
	}
	if s.incomplete() && s.DoubtsCommitted {
		note |= noteReported
	}
	if s.Disordered {
		note |= noteDisordered
	}
	if s.Repeats {
		note |= noteRepeats
	}
	return note
}

// incomplete reports whether a successor would lack blocks that the engine holds.
func (s *SlotWriter) incomplete() bool {
	if s.Dumps {
		return s.Lacks
	}
	return s.MissedStores() || s.Tr != nil && !s.Tr.Inheritable()
}

func (s *SlotWriter) active() bool { return s.Tr != nil && s.Phase == SlotActive }

func (s *SlotWriter) gapped() bool { return s.Stream != nil && s.Stream.Gapped }

// Continuable reports whether a handover can pass the slot on: a successor can rebuild its state from the replicas, and
// continue its stream without marking responses. A slot that numbers its own batches (numbering.go) fails over instead.
func (s *SlotWriter) Continuable(group int64) bool {
	return s.Tr != nil && !s.numbering.own && s.note(group, s.Tr.Sound()) != noteUnsound
}

// sentCursor records which Cursor of an incarnation was last sent to the owners.
type sentCursor struct {
	next    uint64    // batch number of the latest Cursor plus 1; 0 = none
	note    uint16    // the note of that Cursor
	last    Cursor    // the latest Cursor of any kind, or the inherited one
	voided  bool      // an unsound Cursor was sent, so no other node may continue the incarnation
	at, due time.Time // when sendCursor last sent a Cursor, and when TickCursor next calls it
}

// resendIntervals is the number of CursorEvery intervals after which an unchanged cursor is resent.
// Owners that were added in the meantime do not have it yet.
const resendIntervals = 10

// CursorSent reports whether the owners were sent the cursor of the slot's stream.
func (s *SlotWriter) CursorSent() bool {
	return s.Stream.Cursor.Set && s.sent.next == s.Stream.Cursor.Seq+1
}

// TickCursor sends the slot's cursor to the owners if it has changed or is due to be resent. The cursor does not
// advance while the catalog lacks one of the slot's doubts. A successor then replays the batch that caused the doubt,
// and raises the doubt itself.
func (s *SlotWriter) TickCursor(now time.Time, group int64) {
	if !now.Before(s.sent.due) && s.uncommitted(s.Doubts.All()) == 0 {
		s.sent.due = s.Out.NextCursors
		s.sendCursor(now, group)
	}
}

// HastenCursor lets the next TickCursor send the cursor without waiting for Output.NextCursors.
func (s *SlotWriter) HastenCursor() { s.sent.due = time.Time{} }

// uncommitted returns those of the doubts d that the catalog lacks, and that a successor would therefore not inherit. A
// pool has none, because its successor reloads the pool.
func (s *SlotWriter) uncommitted(d catalog.Doubts) catalog.Doubts {
	d &^= s.Reg.Reported | catalog.DoubtJoining
	if s.Reg.Reported&catalog.DoubtEventsLost != 0 {
		d &^= catalog.DoubtMissedStores
	}
	if s.Reg.IsPool() {
		return 0
	}
	return d
}

// InheritCursor records the cursor that the owners have after an adoption. flagDoubts repeats that cursor until the
// slot has sent its own.
func (s *SlotWriter) InheritCursor(c Cursor) { s.sent.last = c }

// flagDoubts sends the latest cursor again, with flags for the doubts that the catalog lacks and that a replay would
// not raise again. A successor cannot see which blocks were dropped, an adapter's earlier lora_id, or whether the
// device already held a stored block. The owners must get the flags before the batch's frames.
func (s *SlotWriter) flagDoubts() {
	var flags uint16
	if s.uncommitted(s.Doubts.Losses()) != 0 {
		flags |= noteDoubted
	}
	if s.uncommitted(s.Doubts.All()&catalog.DoubtAdapterUnproved) != 0 {
		flags |= noteUnproved
	}
	if s.Repeats || s.uncommitted(s.Doubts.All()&catalog.DoubtUncertainCopies) != 0 {
		flags |= noteRepeats
	}
	last := s.sent.last
	note := uint16(last.Digest)
	if note&flags == flags || last.Incarnation == 0 || !s.active() {
		return
	}
	s.sent.note |= flags
	s.HastenCursor()
	s.send(last.Sequence, last.Digest, note|flags)
}

// FinalCursor sends the cursor at which a handover has stopped the stream. If replaysOrphans is true, the cursor may be
// an earlier one, so that the successor replays the batches that stored the orphans; see sendCursor.
func (s *SlotWriter) FinalCursor(now time.Time, group int64, replaysOrphans bool) {
	s.sent.next = 0
	if c := s.Stream.Cursor; replaysOrphans {
		s.sendCursor(now, group)
	} else if c.Set && !c.Inherited && s.Phase == SlotActive {
		s.send(indexer.Sequence(c.Seq, 0), c.Digest, s.note(group, true))
	}
}

// sendCursor sends the slot's cursor if it has changed or is due to be resent.
//
// Dumps do not contain orphans, so the cursor stays before the batch that stored the oldest orphan, for as long as Seen
// has the digest of that earlier batch. A successor that replays from there receives the orphans again (rule N9), and
// the partitions that are further ahead skip those batches (rule T4).
func (s *SlotWriter) sendCursor(now time.Time, group int64) {
	st := s.Stream
	if s.Out.Cursor == nil || !s.active() || s.Inheriting() {
		return
	}
	if s.numbering.own {
		if s.Seq+1 != s.sent.next || now.Sub(s.sent.at) >= resendIntervals*s.Out.CursorEvery {
			s.sent.at = now
			s.sendOwnCursor(group)
		}
		return
	}
	hasOwnCursor := st != nil && st.Cursor.Set && !st.Cursor.Inherited
	if !hasOwnCursor || st.Phase == StreamConflicted {
		return
	}
	seq := st.Cursor.Seq
	digest := st.Cursor.Digest
	if at, waits := s.Tr.Orphaned(); waits {
		first := uint64(indexer.LastBatch(at))
		if d, ok := s.Seen.Get(first - 1); ok && first > 0 && first <= seq {
			seq = first - 1
			digest = d
		}
	}
	note := s.note(group, s.Tr.Sound() && !s.Short())
	changed := seq+1 != s.sent.next || note != s.sent.note
	if changed || now.Sub(s.sent.at) >= resendIntervals*s.Out.CursorEvery {
		s.sent.next = seq + 1
		s.sent.note = note
		s.sent.at = now
		s.send(indexer.Sequence(seq, 0), digest, note)
	}
}

// void sends an unsound cursor, so that no other ingest node continues this incarnation. It must precede
// any frame that makes the incarnation unsound.
func (s *SlotWriter) void(at uint64) {
	s.sent.voided = true
	s.send(at, 0, noteUnsound)
}

// send sends a cursor with the applied position at, a batch's digest and a note.
func (s *SlotWriter) send(at, digest uint64, note uint16) {
	if s.Out.Cursor != nil {
		s.sent.last = Cursor{
			Group:           indexer.GroupID(s.Source.Group.ID),
			Slot:            indexer.Slot(s.Reg.Slot),
			Incarnation:     s.Reg.Incarnation,
			AssignmentEpoch: s.Epoch,
			Sequence:        at,
			Digest:          digest&^0xffff | uint64(note),
		}
		s.Out.Cursor(s.sent.last)
	}
}

// Acknowledged tracks the latest batch of an incarnation that all owners have applied (invariant I5). It
// waits for one batch at a time.
type Acknowledged struct {
	Has    bool   // Seq is set
	Seq    uint64 // the latest acknowledged batch
	behind bool   // a batch newer than next has been applied here
	// While Waits is true, batch next is acknowledged once the writer's Applied count reaches mark.
	Waits      bool
	next, mark uint64
}

// TickAcknowledged checks whether all owners have applied the batch that the slot waits for, and reports whether Acked
// has advanced. The slot then begins to wait for its latest batch.
func (s *SlotWriter) TickAcknowledged(w sink.Writer) (advanced bool) {
	a := &s.Acked
	// This node has written no frame for an inherited batch, so the mark of that batch may have been reached before the
	// adoption. The first acknowledgement therefore also waits until no owner may read replicas that the previous
	// ingest node wrote.
	advanced = a.Waits && w.Applied() >= a.mark && (a.Has || !w.Holding())
	if advanced {
		a.Has = true
		a.Seq = a.next
		a.Waits = false
	}
	hasNext := !a.Waits && a.behind
	if hasNext && s.Phase.Writes() && !s.gapped() {
		a.Waits = true
		a.behind = false
		a.next = s.Seq
		a.mark = w.Written()
	}
	return advanced
}
