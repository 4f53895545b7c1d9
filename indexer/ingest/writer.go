package ingest

import (
	"log/slog"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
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
	Err         error // the first one of Emit: the index is closed or broken
}

// SlotWriter is the last stage of an event's path, for one rank across its incarnations. It holds the translator,
// writes its frames at increasing applied positions, and records what the index may lack of the engine's cache. It
// also sends the owners the cursor that a successor needs.
type SlotWriter struct {
	Out    *Output
	Source *catalog.Source // in the latest view
	Epoch  uint64          // the source's assignment epoch
	Stream *Sequencer      // read-only; nil until the engine has pushed something
	Seen   *Digests        // of that stream
	Reg    catalog.Rank    // the rank in the latest view; Incarnation 0 = no slot ID yet
	Phase  SlotPhase       // changed only by slot.become in cluster/stream
	Incarnation

	N         RankCounters
	Facts     EngineFacts
	Dumps     bool   // its engine can dump its cache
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

// Incarnation is the part of a SlotWriter that is replaced when it begins or inherits an incarnation.
type Incarnation struct {
	Tr       *translate.Translator // nil before adoption and once cleared
	Used     bool                  // the incarnation has seen events, so it may hold blocks
	Exact    bool                  // it was inherited from a complete slot
	Emptied  bool                  // the engine cleared its device after the missed batches
	Lacks    bool                  // a dump would restore blocks that are loose, or that a memory limit has dropped
	Expires  bool                  // the engine announces no removals from host memory; see Expire
	Degraded string                // why the blocks may differ from the engine's; "" = not degraded
	Repeats  bool                  // the engine may hold second copies that were not counted; see translate.Translator.NoteRepeat
	// Disordered is set once the engine has stored a block below one that it had evicted. Its stores then prove
	// nothing about their ancestors.
	Disordered      bool
	Doubts          DoubtLedger
	DoubtsCommitted bool // the catalog has all of them
	Acked           Acknowledged
	sent            sentCursor
	loaded          map[indexer.PartitionID]indexer.Header // the replicas that a dump in several pieces has written; nil = none is open
}

// SetTranslator closes the slot's translator, without changing the index, and replaces it. tr may be nil.
func (s *SlotWriter) SetTranslator(tr *translate.Translator) {
	if s.Tr != nil {
		s.Tr.Close()
	}
	s.Tr = tr
}

// Advance makes seq the slot's latest batch.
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

// End writes the frames of the latest batch. If the batch has made the translator unsound, the incarnation is
// voided first, so that no owner has those frames without the unsound cursor.
func (s *SlotWriter) End() {
	if !s.sent.voided && !s.Tr.Sound() {
		s.void(indexer.Sequence(s.Seq-1, 0))
	}
	s.Flush()
}

// Flush ends the translator's batch and writes its frames.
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

func (s *SlotWriter) noteError(err error) {
	if err != nil && s.Out.Err == nil {
		s.Out.Err = err
		s.Out.Log.Error("writing frames failed", "error", err)
	}
}

// BeginSynthetic begins a batch of changes that no engine batch caused, such as shedding and healing. Flush ends
// it. Each such batch gets its own applied position, until the last one repeats.
func (s *SlotWriter) BeginSynthetic() {
	if s.loaded == nil { // otherwise it shares the position of a dump's pieces
		s.since = min(s.since+1, indexer.MaxSince)
	}
	s.Tr.Begin(s.position())
}

// Inheriting reports whether the slot replays batches that owners already have. A synthetic batch has no valid
// applied position then.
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

// Degrade marks the slot's blocks as possibly different from the engine's, and reports whether that is new.
func (s *SlotWriter) Degrade(why string) bool {
	s.Emptied = false
	if !s.Used || s.Degraded != "" {
		return false
	}
	s.N.Degraded++
	s.Degraded = why
	s.void(s.position())
	return true
}

// Short reports whether the slot's stream began late and may still start over to replay older batches. Only
// a handover can pass that state on, so a failover must not continue the slot.
func (s *SlotWriter) Short() bool { return s.Stream != nil && s.Stream.Provisional() }

// MissedBatches reports whether the engine may hold blocks whose stores this incarnation never saw. It is
// conservative: it is also true for an inherited incarnation.
func (s *SlotWriter) MissedBatches() bool {
	missed := s.Missed || s.Stream != nil && s.Stream.Missed()
	return missed && !s.Emptied
}

// MissedStores reports whether the engine may hold blocks that no ingest node of this
// incarnation has indexed. Unlike MissedBatches, it is false after an exact failover.
func (s *SlotWriter) MissedStores() bool {
	if s.MissedBatches() && !s.Exact {
		return true
	}
	return s.Degraded != "" || s.Short()
}

// Complete reports whether the index has every physical copy of a block that the engine holds.
func (s *SlotWriter) Complete() bool { return !s.MissedStores() && (s.Tr == nil || s.Tr.Complete()) }

// WindowOnly reports whether the model has no full-attention group.
func (s *SlotWriter) WindowOnly() (only bool) {
	if s.Tr != nil {
		_, only = s.Tr.Hybrid()
	}
	return only
}

// Lora returns the adapter that an event names. One that is known only by the engine's numeric ID gets a namespace
// that no query can name, which keeps its blocks apart from those of the base model.
func (s *SlotWriter) Lora(ev *event.Event) string {
	if ev.LoraName == "" && ev.LoraID != 0 && s.Reg.Lora == "" {
		return "\x00lora_id:" + strconv.FormatInt(ev.LoraID, 10)
	}
	return ev.LoraName
}

// SlotPhase is the phase of one rank at its ingest node.
type SlotPhase uint8

// The phases of a slot.
const (
	SlotUnassigned SlotPhase = iota // a discovered rank waits for its first incarnation
	SlotAdopting                    // the owners are being fenced, and their replicas fetched
	SlotStranded                    // adoption failed in a handover; it waits for a failover, which marks responses
	SlotUnproved                    // the replicas are adopted, and the engine has yet to send their last batch again
	SlotActive                      // batches are applied
	SlotSalvaging                   // the incarnation has ended, and is dumped for healing before it is cleared
	SlotRenewing                    // it waits for a new incarnation, while its stream continues
	SlotReplacing                   // the same for an inherited incarnation; its stream waits too
	SlotGone                        // unregistered, or moved to another node
)

func (p SlotPhase) String() string {
	return [...]string{"unassigned", "adopting", "stranded", "unproved", "active", "salvaging", "renewing", "replacing", "gone"}[p]
}

// Writes reports whether batches reach the slot's translator. Otherwise they are queued.
func (p SlotPhase) Writes() bool { return p == SlotActive || p == SlotUnproved }

// Proposes reports whether the slot proposes an incarnation to Raft.
func (p SlotPhase) Proposes() bool {
	return p == SlotUnassigned || p == SlotRenewing || p == SlotReplacing
}

// HoldsStream reports whether the slot's stream must wait, because the slot decides where it resumes.
func (p SlotPhase) HoldsStream() bool {
	return p == SlotAdopting || p == SlotStranded || p == SlotReplacing
}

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
