package ingest

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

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
	Doubts          OpenDoubts
	DoubtsCommitted bool // the catalog has all of them
	Acked           Acknowledged
	sent            sentCursor
	loaded          map[indexer.PartitionID]indexer.Header // the replicas that a dump in several pieces has written; nil = none is open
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
