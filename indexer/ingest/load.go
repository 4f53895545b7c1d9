package ingest

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The pieces of a dump share one applied position, so replicas at that position may differ (rule I2). The owners
// therefore have an unsound cursor from before the first piece. After the last, an empty frame moves each replica
// to a position of its own, and the slot can be continued again.

// BeginLoad begins the batch for the first piece of a dump as of batch seq.
func (s *SlotWriter) BeginLoad(seq uint64) {
	written := s.HasSeq && seq == s.Seq
	if !written {
		s.Advance(seq)
	}
	if s.Inheriting() { // some replicas may be ahead of the inherited cursor
		if last := s.Tr.InheritedPosition(); uint64(indexer.LastBatch(last)) == seq {
			s.since = max(s.since, last&indexer.MaxSince)
			written = true
		}
	}
	if written {
		s.since = min(s.since+1, indexer.MaxSince)
	}
	s.Lacks = false
	s.shedSeen = s.N.Shed
	s.Emptied = true
	s.Degraded = ""
	s.Doubts.NoteClear(indexer.AllTiers.Mask())
	s.Begin()
}

// ContinueLoad must precede the End of every piece but the last.
func (s *SlotWriter) ContinueLoad() {
	if s.loaded == nil {
		s.loaded = map[indexer.PartitionID]indexer.Header{}
		s.send(s.position(), 0, noteUnsound)
	}
}

// Loading reports whether the slot has only some pieces of its latest batch.
func (s *SlotWriter) Loading() bool { return s.loaded != nil }

func (s *SlotWriter) emitPiece(f indexer.Frame) error {
	h := f.Header()
	s.loaded[h.Partition] = h
	return s.Out.Emit(f)
}

// EndLoad follows the last piece, even if the dump is incomplete.
func (s *SlotWriter) EndLoad() {
	if s.loaded != nil && s.Tr != nil {
		s.since = min(s.since+1, indexer.MaxSince)
		var b indexer.FrameBuilder
		for _, h := range s.loaded {
			h.Sequence = s.position()
			b.Reset(h)
			s.noteError(s.Out.Emit(b.Frame()))
		}
	}
	s.loaded = nil
	s.Announce()
}

// noteShed reports whether a memory limit has dropped blocks since the previous call, and puts the slot in doubt if so.
// The counter also grows when it is carried over from another epoch.
func (s *SlotWriter) noteShed() bool {
	changed := s.N.Shed != s.shedSeen
	s.shedSeen = s.N.Shed
	if !changed || s.Tr.Stats().Shed == 0 {
		return false
	}
	s.Doubts.Raise(catalog.DoubtMemoryLimit, indexer.AllTiers.Mask())
	return true
}

// Announce sends the cursor at once, because a successor must know whether the slot needs a dump.
func (s *SlotWriter) Announce() {
	st := s.Stream
	atCursor := st != nil && st.Cursor.Set && st.Cursor.Seq == s.Seq
	if atCursor && s.active() {
		s.send(indexer.Sequence(s.Seq, 0), st.Cursor.Digest, s.note(-1, s.Tr.Sound() && !s.Short()))
	}
}
