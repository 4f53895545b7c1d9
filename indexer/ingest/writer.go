package ingest

import (
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Output is the destination of a loop's frames and cursors.
type Output struct {
	Emit        func(indexer.Frame) error
	Cursor      func(Cursor) // nil = no other node continues a slot
	CursorEvery time.Duration
	NextCursors time.Time // when all slots next send their cursors, so that those share one message per peer
	Log         *slog.Logger
	Err         error // the first error that Emit has returned: the index is closed or broken
}

// SlotWriter is the last stage of an event's path, for one rank across its incarnations. It holds the translator, and
// writes the translator's frames at rising applied positions. An engine's batch passes Advance, Begin and End. Changes
// that no batch has caused, such as healing, pass BeginSynthetic and Flush.
//
// The SlotWriter also records what the index may lack of the engine's cache (incarnation.go), and sends the owners the
// cursor that a successor needs (cursor.go).
type SlotWriter struct {
	Out    *Output
	Source *catalog.Source // the rank's source, in the latest view
	Epoch  uint64          // the source's assignment epoch
	Stream *Sequencer      // read-only; nil until the engine has pushed something
	Seen   *Digests        // the digests of that stream's latest batches
	Reg    catalog.Rank    // the rank in the latest view; Incarnation 0 = no slot ID yet
	Phase  SlotPhase       // changed only by slot.become in cluster/stream
	Incarnation

	N         RankCounters
	Facts     EngineFacts
	Dumps     bool   // the engine can dump its cache
	HasSeq    bool   // Seq is set
	Missed    bool   // batches were lost to this slot alone, or possibly before its failover
	Listed    bool   // a pool's master lists its keys
	Reloading bool   // a pool's claims are being compared with its keys, or will be
	Seq       uint64 // the latest batch
	numbering numbering
	since     uint64    // synthetic batches since that batch
	shedSeen  uint64    // N.Shed at the latest Flush
	ShedAt    time.Time // when a memory limit last dropped blocks
}

// EngineFacts is what an engine's HTTP server says, and its events do not. The zero value says nothing.
type EngineFacts struct {
	Unused bool // the rank has served no prompt, so its cache is empty
	// UntrackedGroups and Capacity are as in catalog.Registration.
	UntrackedGroups bool
	Capacity        uint32
	// TensorRanks and Stages say among how many processes an SGLang divides each block; see pool.Ranks. 0 = unknown.
	TensorRanks, Stages uint16
}

// SetTranslator closes the slot's translator, without changing the index, and replaces it. tr may be nil.
func (s *SlotWriter) SetTranslator(tr *translate.Translator) {
	if s.Tr != nil {
		s.Tr.Close()
	}
	s.Tr = tr
}

// Advance makes the stream's batch seq the slot's latest batch. A pool may give it another number; see numbering.go.
func (s *SlotWriter) Advance(seq uint64) {
	if s.numbering.own {
		seq = s.numbering.next(seq, s.Seq)
	}
	s.advance(seq)
}

func (s *SlotWriter) advance(seq uint64) {
	s.HasSeq = true
	s.Seq = seq
	s.since = 0
	s.Acked.behind = true
}

// position returns the applied position of the latest batch, which may be synthetic.
func (s *SlotWriter) position() uint64 {
	if !s.HasSeq {
		return 0
	}
	return indexer.Sequence(s.Seq, s.since)
}

// Begin begins the translation of the latest batch.
func (s *SlotWriter) Begin() {
	s.Used = true
	s.Tr.Begin(s.position())
}

// End writes the frames of the latest batch. If the batch has made the translator unsound, the owners first get an
// unsound cursor, so that no successor continues from those frames.
func (s *SlotWriter) End() {
	if !s.sent.voided && !s.Tr.Sound() {
		s.void(indexer.Sequence(s.Seq-1, 0))
	}
	s.Flush()
}

// Flush ends the translator's batch and writes its frames. If a memory limit has dropped blocks of an engine that can
// dump its cache, Flush also tells the owners at once that the slot needs a dump.
func (s *SlotWriter) Flush() {
	shed := s.noteShed()
	s.flagDoubts()
	if s.loaded == nil {
		s.noteError(s.Tr.End(s.Out.Emit))
	} else {
		s.noteError(s.Tr.End(s.emitPiece))
	}
	if shed && s.Dumps && !s.Lacks {
		s.Lacks = true
		s.Announce()
	}
}

// noteError logs the first error of the loop's output.
func (s *SlotWriter) noteError(err error) {
	if err != nil && s.Out.Err == nil {
		s.Out.Err = err
		s.Out.Log.Error("writing frames failed", "error", err)
	}
}

// BeginSynthetic begins a batch of changes that no engine batch has caused, such as shedding and healing. Flush ends
// that batch. Each synthetic batch gets its own applied position after the latest engine batch. After indexer.MaxSince
// of them, the last position repeats.
func (s *SlotWriter) BeginSynthetic() {
	if s.loaded == nil { // otherwise it shares the position of a dump's pieces
		s.since = min(s.since+1, indexer.MaxSince)
	}
	s.Tr.Begin(s.position())
}

// Inheriting reports whether the slot is replaying batches that some owners already have, after a failover or handover.
// A synthetic batch has no valid applied position during that replay.
func (s *SlotWriter) Inheriting() bool { return s.Tr != nil && s.Tr.Inheriting() }

// Wipe clears the slot's blocks in the index and closes its translator.
func (s *SlotWriter) Wipe() {
	if s.Tr == nil {
		return
	}
	s.Tr.Disinherit()
	s.void(s.position())
	s.Tr.Begin(s.position())
	s.Tr.Clear(indexer.AllTiers)
	s.Flush()
	s.SetTranslator(nil)
	s.Used = false
}
