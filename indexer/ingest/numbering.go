package ingest

import "github.com/kvcluster/kvcluster/indexer"

// A slot's applied positions normally come from its stream's sequence, and a restart of the publisher begins a new
// incarnation. A pool that can be reloaded from its master's list keeps its incarnation instead, although the master's
// sequence begins again. Applied positions must rise, so such a slot numbers its batches itself. Its cursor then names
// no batch of the stream, and a successor needs no proof for that cursor.

// numbering relates a slot's own batch numbers to its stream's.
type numbering struct {
	own    bool
	since  uint64 // the first own number with this offset; 0 = no batch has arrived since SkipTo
	offset uint64 // the own number less the stream's
}

// Renumber makes the slot number its batches itself.
func (s *SlotWriter) Renumber() {
	s.numbering.own = true
	s.SkipTo(0)
}

// SkipTo raises the latest batch number of a renumbered slot to at least seq, without a batch of its stream.
func (s *SlotWriter) SkipTo(seq uint64) {
	s.advance(max(seq, s.Seq))
	s.numbering.since = 0
}

// next returns the slot's own number for the stream's batch seq. previous is the slot's latest number.
func (n *numbering) next(seq, previous uint64) uint64 {
	own := max(seq, previous+1)
	if n.since == 0 || own-seq != n.offset {
		n.since = own
		n.offset = own - seq
	}
	return own
}

// Original converts a renumbered slot's batch number back to the stream's number. It returns false if has is false, or
// if the offset between the two has changed since that batch.
func (s *SlotWriter) Original(has bool, seq uint64) (bool, uint64) {
	n := &s.numbering
	if !has || n.since == 0 || seq < n.since {
		return false, 0
	}
	return true, seq - n.offset
}

// sendOwnCursor is sendCursor for a renumbered slot.
func (s *SlotWriter) sendOwnCursor(group int64) {
	s.sent.next = s.Seq + 1
	s.send(indexer.Sequence(s.Seq, 0), 0, s.note(group, s.Tr.Sound()))
}
