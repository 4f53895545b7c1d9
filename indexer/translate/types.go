package translate

import (
	"errors"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// Config configures a Translator. Only Partition is required, and a limit of 0 selects its default.
type Config struct {
	Group           indexer.GroupID
	Slot            indexer.Slot
	Incarnation     uint64 // the Raft index of the command that began it
	AssignmentEpoch uint64 // the Raft index that gave this node the stream
	BlockSize       int    // tokens per block in the group
	// Partition maps the first local hash of a chain to its partition.
	Partition func(first uint64) indexer.PartitionID
	// Lora and Salt are the default namespace, for root stores that do not name one.
	Lora, Salt string
	// CountCopies counts the stores of each hash, and ends a claim only with the last matching removal. By
	// default, repeated stores are ignored and the first removal ends the claim.
	CountCopies bool
	// PersistCounts stores the counts of duplicate copies and cache groups in the index, below
	// indexer.LedgerAnchor, so that they survive a failover.
	PersistCounts bool
	// KeepParents keeps the hashes of removed parents for Names. It must not be set for an heir.
	KeepParents bool
	// TrustDevice lets device stores determine the position of a hash when lower-tier stores disagree.
	// Otherwise any disagreement taints the hashes (rule N2).
	TrustDevice bool
	// RetainLoose makes Retain treat loose blocks like other blocks. It is for a pool, whose list of hashes lacks the
	// content that would be needed to store them again.
	RetainLoose bool
	// MaxOrphanBlocks limits the number of blocks that wait for an unknown parent. The default is 65,536.
	MaxOrphanBlocks int
	// OrphanHeadroom is the memory budget for those blocks, and may be shared. The default (nil) is a private
	// budget of 64 MiB.
	OrphanHeadroom *Headroom
	// MaxTainted limits the number of tainted hashes. Above it, the translator drops all blocks and rejects
	// every store with ErrRefused. The default is 65,536.
	MaxTainted int
	// MaxBlocks limits the mapped blocks. The translator sheds the excess and emits drops for it (rule N8). The
	// default is the maximum, 2^27.
	MaxBlocks int
	// AwaitAck delays the reuse of a run number until Acknowledge is called for the batch that emptied the run
	// (rule N4). By default, the number is reusable as soon as End has emitted that batch.
	AwaitAck bool
	// Memory is the allocator, which the translators of a process may share. The default (nil) is the Go heap.
	Memory *Memory
	// Scratch holds buffers that the translators of one goroutine may share. The default (nil) is a private one.
	Scratch *Scratch
}

// Store is one store event of the prefix-indexable cache group.
type Store struct {
	Tier      indexer.Tier
	HasParent bool              // false for a store at the root
	Parent    uint64            // engine hash of the block before the first
	Engines   []uint64          // engine hashes of the blocks, in order
	Content   blockhash.Content // of len(Engines) blocks; empty for a placeholder
	// Lora and Salt are the namespace that the event names. An empty value is taken from the parent, or from
	// Config at the root.
	Lora, Salt string
	// Placeholder marks an event without content. It adds its tier to the hashes that are mapped or orphans.
	// Other hashes are only counted, in Outcome.Unknown.
	Placeholder bool
	Count       Counting // how to treat blocks that the tier already holds
	// Keyless marks a lower-tier store whose sender omits salts and may omit LoRA names. It has an effect only
	// with Config.TrustDevice.
	Keyless bool
}

// Outcome counts what happened to the blocks of one event.
type Outcome struct {
	Stored      int   // blocks that were newly mapped
	Claimed     int   // mapped blocks that gained a tier
	Trimmed     int   // stores of held blocks and removals of extra copies; no claim changed
	Attached    int   // orphans that this event caused to be mapped
	Orphaned    int   // blocks that became orphans, or orphans that gained a tier
	Forgotten   int   // removals of orphans
	Dropped     int   // claims ended (one block in one tier)
	Unknown     int   // removed hashes that the tier does not hold; unknown placeholder hashes
	Uncredited  int   // blocks that were not indexed, for example because of a tainted hash
	OrphansLost int   // orphans evicted because of their limits
	Settled     int   // replayed blocks that their partition has already applied (see Translator.Inherit)
	Shed        int   // blocks dropped from all tiers to meet a memory limit
	Uncertain   int   // ended claims of which an uncounted copy may remain; see Translator.NoteRepeat
	Copies      int   // uncounted copies that a removal or a later store has proved
	Err         error // set if the whole event was rejected; wraps ErrRejected or ErrRefused
	Refusal     bool  // this event exceeded Config.MaxTainted, so all blocks were dropped
}

// Errors in Outcome.Err.
var (
	// ErrRejected reports that an event is malformed or contradicts earlier events. None of its blocks is
	// stored, and the stream continues.
	ErrRejected = errors.New("event rejected")
	// ErrRefused reports that the slot's hashes do not identify prefixes. The slot is credited with nothing
	// until its next incarnation.
	ErrRefused = errors.New("slot refused")
)

// HashState is the state of an engine hash in a translator.
type HashState uint8

// The values of HashState.
const (
	HashUnknown HashState = iota // never stored, or removed
	HashHeld                     // mapped and held in at least one tier
	HashOrphan                   // waiting for its parent
	HashTainted                  // excluded by rule N2
)

// Stats holds a translator's counters and gauges. Counters that are named like a field of Outcome are its sum
// over all events. Rejected counts the events with an error. Inherited counts the blocks that Inherit mapped,
// and LooseDropped those that a store unmapped and did not map again, or could not place below a loose one.
// Refused is set once stores fail with ErrRefused.
type Stats struct {
	// Counters of blocks, except for Rejected.
	Stored, Claimed, Trimmed, Attached, Orphaned, Forgotten, Dropped uint64
	Unknown, Uncredited, OrphansLost, Shed, Rejected                 uint64
	Inherited, LooseDropped                                          uint64
	// Removals counts the calls of Remove and RemoveGroup. Each has a cost that does not depend on its blocks.
	Removals uint64

	// Gauges.
	Held        [indexer.NumTiers]uint64 // mapped hashes per tier
	Mapped      uint64                   // mapped hashes
	Runs        uint64                   // live runs
	Orphans     uint64
	OrphanBytes uint64 // estimated
	Tainted     uint64 // tainted hashes
	Loose       uint64 // loose blocks; see Translator.Inherit
	Repeated    uint64 // estimated blocks that may have an uncounted copy; see Translator.NoteRepeat
	Unproved    uint64 // those of them that have lost their claims
	Refused     bool
	Bytes       uint64 // memory without Scratch, partly estimated
	HeapBytes   uint64 // the part of Bytes that mapped blocks take outside Config.Memory
	Lacking     uint64 // estimated orphans and shed blocks that the engine still holds
}
