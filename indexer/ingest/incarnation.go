package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// Incarnation is the part of a SlotWriter that is replaced when the slot begins or inherits an incarnation.
//
// Its booleans are separate facts and not phases, so they combine with each other and with every Baseline, except
// that Lacks occurs only if the engine can dump its cache. Expires, Repeats and BaselineEmptied come only from
// batches, so they occur only with Used, until Wipe resets Used.
type Incarnation struct {
	Tr *translate.Translator // nil before adoption and once cleared
	// Used is set once the incarnation has seen events, so that it may hold blocks.
	Used bool

	// How complete the index is.

	Baseline Baseline // changed only by Rebase
	// Lacks is set if a dump would restore blocks, such as loose ones or those that a memory limit has dropped. That
	// is independent of Baseline, which concerns only the batches that were missed.
	Lacks bool
	// Degraded is the reason why the blocks may differ from the engine's; "" = not degraded.
	Degraded string

	// What the events have shown about the engine.

	// Expires is set while the engine announces no removals from host memory; see Expire.
	Expires bool
	// Repeats is set while the engine may hold second copies that were not counted; see translate.Translator.NoteRepeat.
	Repeats bool
	// Disordered is set once the engine has stored a block below one that it had evicted. Its stores then prove
	// nothing about their ancestors.
	Disordered bool

	// What the catalog and the owners have.

	Doubts          OpenDoubts
	DoubtsCommitted bool // the catalog has all of Doubts
	Acked           Acknowledged
	sent            sentCursor
	// loaded has the replicas that a dump in several pieces has written so far; nil = no such dump is open.
	loaded map[indexer.PartitionID]indexer.Header
}

// Baseline is the latest point at which an incarnation is known to have had everything that its engine held. It
// decides whether the batches that this node has missed still matter.
type Baseline uint8

// The baselines.
const (
	// BaselineStream means that only the stream vouches for the index, so any missed batch may have stored blocks.
	BaselineStream Baseline = iota
	// BaselineInherited means that the previous ingest node had all the engine's blocks at its cursor. The batches that
	// this node has not seen are no reason for a doubt, but the slot still heals to be safe.
	BaselineInherited
	// BaselineEmptied means that a clear of the device or a dump has followed the missed batches, so they no longer matter.
	BaselineEmptied
)

// BaselineEvent is a cause for the Baseline to change.
type BaselineEvent uint8

// The events.
const (
	InheritedComplete BaselineEvent = iota // the slot was adopted, and no owner's cursor says that it lacks blocks
	CacheReplaced                          // the engine has cleared its device, or its dump is being loaded
	BatchesLost                            // batches were lost, and the slot keeps its blocks; see Degrade
	BlocksDiscarded                        // the slot has dropped blocks that it had indexed for the wrong cache groups
)

// baselineTransitions lists the baselines that accept each event, and the resulting baseline.
var baselineTransitions = [...]struct {
	from []Baseline
	to   Baseline
}{
	InheritedComplete: {[]Baseline{BaselineStream}, BaselineInherited},
	CacheReplaced:     {[]Baseline{BaselineStream, BaselineInherited}, BaselineEmptied},
	BatchesLost:       {[]Baseline{BaselineEmptied}, BaselineStream}, // Degraded records the loss itself
	BlocksDiscarded:   {[]Baseline{BaselineInherited, BaselineEmptied}, BaselineStream},
}

// Rebase is the only function that changes the Baseline. An event without a transition leaves it as it is.
func (i *Incarnation) Rebase(e BaselineEvent) {
	if t := &baselineTransitions[e]; slices.Contains(t.from, i.Baseline) {
		i.Baseline = t.to
	}
}

// Degrade records that the slot keeps its blocks after a loss of batches, so that they may differ from the engine's. No
// successor may continue such a slot. The result is false if the slot is unused or was degraded already.
func (s *SlotWriter) Degrade(why string) bool {
	s.Rebase(BatchesLost)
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

// MissedBatches reports whether the engine may hold blocks whose stores this node never saw. To be safe, it is also
// true for every inherited incarnation, until the engine clears its device or sends a dump.
func (s *SlotWriter) MissedBatches() bool {
	missed := s.Missed || s.Stream != nil && s.Stream.Missed()
	return missed && s.Baseline != BaselineEmptied
}

// MissedStores reports whether the engine may hold blocks that no ingest node of this incarnation has indexed. Unlike
// MissedBatches, it is false after a failover from a complete slot.
func (s *SlotWriter) MissedStores() bool {
	if s.MissedBatches() && s.Baseline != BaselineInherited {
		return true
	}
	return s.Degraded != "" || s.Short()
}

// Complete reports whether the index has every physical copy of a block that the engine holds.
func (s *SlotWriter) Complete() bool { return !s.MissedStores() && (s.Tr == nil || s.Tr.Complete()) }
