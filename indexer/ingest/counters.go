package ingest

import (
	"github.com/kvcluster/kvcluster/indexer/event"
)

// The results of an event, which index RankCounters.Events. stream.Result describes each.
const (
	ResultApplied = iota
	ResultOrphaned
	ResultUnknownBlock
	ResultRejected
	ResultRefused
	ResultOtherGroup
	ResultWrongBlockSize
	NumResults
)

// RankCounters are the counters of one rank since this node opened its source.
type RankCounters struct {
	Batches uint64
	Events  [event.Cleared + 1][NumResults]uint64 // by event.Kind and stream.Result
	Skipped [event.NumSkipReasons]uint64          // events that the decoder skipped, by event.SkipReason

	Stored, Claimed, Trimmed, Attached, Orphaned, Dropped uint64 // blocks; see translate.Outcome
	Unknown, Uncredited, OrphansLost, Shed                uint64 // blocks; see translate.Outcome
	OtherGroupBlocks, WrongSizeBlocks                     uint64 // blocks of events with ResultOtherGroup or ResultWrongBlockSize
	UnknownLower                                          uint64 // the subset of Unknown in tiers below the device
	UnplacedChunks, PartialChunks                         uint64 // stores of LMCache that lack their parent, or end inside a chunk
	Expired                                               uint64 // blocks; see SlotWriter.Expire
	DuplicateStores                                       uint64 // events that changed nothing

	Inherited, InheritedLoose uint64 // adopted blocks, and the subset of them below a removed block

	Healed uint64 // blocks claimed by healing instead of their own store event

	Clears [NumClearCauses]uint64 // clears and losses, by ClearCause

	Incarnations uint64 // incarnations that replaced an earlier one on this node
	Degraded     uint64 // times that a loss degraded or cleared the slot
	LostRemoval  uint64 // skipped events that may have been removals
	DroppedWait  uint64 // batches dropped from a full queue while the slot waited for an incarnation
}
