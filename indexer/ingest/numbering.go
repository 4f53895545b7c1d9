package ingest

import "github.com/kvcluster/kvcluster/indexer"

// A pool that is reloaded outlives its master's sequence, which begins again at a restart. Applied positions must rise, so
// such a slot numbers its batches itself. Its cursor names no batch of the stream, and a successor needs no proof for it.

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

// SkipTo gives a renumbered slot at least this batch number, without a batch of its stream.
func (s *SlotWriter) SkipTo(seq uint64) {
	s.advance(max(seq, s.Seq))
	s.numbering.since = 0
}

func (n *numbering) next(seq, previous uint64) uint64 {
	own := max(seq, previous+1)
	if n.since == 0 || own-seq != n.offset {
		n.since = own
		n.offset = own - seq
	}
	return own
}

// Original returns the stream's number for an optional batch number of a renumbered slot, if that is still known.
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
