package ingest

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A large dump of an engine's cache is written in several pieces, so that it does not block the loop. All pieces share
// one applied position, so two replicas at that position may differ, which rule I2 forbids. The owners therefore get an
// unsound cursor before the first piece, so that no successor continues from that position. After the last piece, an
// empty frame moves each replica to a new position, and the slot can be continued again.

// BeginLoad begins the batch for the first piece of a dump, which has the engine's cache as of batch seq. The dump
// replaces everything that the slot knew, so earlier losses and doubts end.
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
	s.Rebase(CacheReplaced)
	s.Degraded = ""
	s.Doubts.NoteClear(indexer.AllTiers.Mask())
	s.Begin()
}

// ContinueLoad must be called before the End of every piece but the last. The first call sends the unsound cursor.
func (s *SlotWriter) ContinueLoad() {
	if s.loaded == nil {
		s.loaded = map[indexer.PartitionID]indexer.Header{}
		s.send(s.position(), 0, noteUnsound)
	}
}

// Loading reports whether a dump has been written only in part.
func (s *SlotWriter) Loading() bool { return s.loaded != nil }

// emitPiece writes a frame of a dump's piece, and remembers its partition for EndLoad.
func (s *SlotWriter) emitPiece(f indexer.Frame) error {
	h := f.Header()
	s.loaded[h.Partition] = h
	return s.Out.Emit(f)
}

// EndLoad must be called after the last piece, even if the dump is incomplete. It moves the written replicas to a new
// applied position, and sends the cursor.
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

// noteShed reports whether a memory limit has dropped blocks since the previous call, and raises the doubt if so.
// N.Shed also grows when the counters of another assignment epoch are carried over, so the translator's own count must
// confirm it.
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
