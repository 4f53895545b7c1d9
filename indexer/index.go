package indexer

import (
	"context"
	"errors"
	"time"
)

// Errors of the index.
var (
	// ErrUnknownName reports an operation on a run or position that the index does not have. It indicates a
	// broken invariant of the frame stream (rule N7), never bad engine input.
	ErrUnknownName = errors.New("unknown run or position")
	// ErrClosed is returned by calls on a closed index.
	ErrClosed = errors.New("index closed")
)

// Index is the set of trees that one node holds. Writers apply frames and Readers serve queries; both may
// be used concurrently.
type Index interface {
	// NewWriter returns a handle for one writing goroutine. All frames of a slot must go through the same
	// Writer, unless the previous Writer is flushed first.
	NewWriter() Writer
	// NewReader returns a handle for one querying goroutine at a time.
	NewReader() Reader
	// Purge removes the slot's blocks and runs from every partition. It returns once Readers can no longer
	// see them. The caller must guarantee that no more frames arrive for the slot.
	Purge(ctx context.Context, g GroupID, s Slot) error
	// Dump calls visit for every extent of live names that the slot holds in a partition. The extents
	// form a consistent snapshot, taken between two frames. visit must not retain the slices.
	Dump(ctx context.Context, g GroupID, p PartitionID, s Slot, visit func(Extent) error) error
	// Capture fixes the content of the slot's replicas, each between two frames during the call. It separates the
	// moment of a dump from its cost: its duration does not depend on their size, so a caller holds back the slot's
	// frames only briefly.
	Capture(ctx context.Context, g GroupID, s Slot, partitions []PartitionID) (Captured, error)
	// Occupied reports, for each of the partitions, whether a Dump of the slot at some moment during the call could
	// have visited anything. Most slots have blocks in few partitions, and each Dump is a round trip to a lane.
	Occupied(ctx context.Context, g GroupID, s Slot, partitions []PartitionID) ([]bool, error)
	// Stats returns a snapshot of the counters. Safe to call at any time.
	Stats() Stats
	// PartitionBlocks adds to blocks[p] the number of blocks held in partition p, summed over all slots,
	// groups and tiers. Partitions beyond len(blocks) are skipped.
	PartitionBlocks(ctx context.Context, blocks []uint64) error
	// ReplicaBlocks returns the sizes of all replicas that hold blocks, in no order.
	ReplicaBlocks(ctx context.Context) ([]ReplicaSize, error)
	// AppendProgress appends one entry per lane. It never waits for a lane.
	AppendProgress(dst []Progress) []Progress
	// NextUses waits for a query that finds blocks, and returns the uses of a few slots with the highest score, so
	// that a node that lacks memory can keep those blocks. Concurrent writes can make the result incomplete or wrong,
	// so it is only a hint. Calls must not overlap.
	NextUses(ctx context.Context) ([]Use, error)
	// Close stops the lanes and releases all memory. No Writer or Reader may be in use.
	Close() error
}

// Captured is the content of some replicas at the time of their capture. It is not safe for concurrent use.
type Captured interface {
	// Blocks estimates the number of names in all replicas.
	Blocks() int
	// Take returns what Dump would have visited in the i-th partition. Call it at most once for each.
	Take(ctx context.Context, i int) ([]Extent, error)
	// Close releases the replicas that were not taken.
	Close()
}

// Progress distinguishes a busy lane from a hung one: a hung lane is not idle, and its Steps do not change.
type Progress struct {
	Steps uint64 // rises with every batch of frames and every request
	Idle  bool   // the lane has no work
}

// Use names the last block that a query matched in one slot.
type Use struct {
	Group  GroupID
	Slot   Slot
	Engine uint64 // the slot's engine hash of that block, or its Name if the index omits those hashes
}

// ReplicaSize is the number of blocks that a slot holds in a partition, over all tiers.
type ReplicaSize struct {
	Group     GroupID
	Partition PartitionID
	Slot      Slot
	Blocks    uint32
}

// Writer submits frames to an index. It is not safe for concurrent use.
type Writer interface {
	// Write submits one frame. The frame is copied or applied before Write returns, so the caller may reuse
	// it. Write blocks while the lane's ring is full (back-pressure).
	//
	// Errors in applying a frame are reported asynchronously to the index's FaultHandler. A frame with an
	// unknown name counts as a fault and closes its replica, which takes it out of sync. Other replicas are
	// not affected. A closed replica is empty and scores 0. It ignores frames until one begins with a clear
	// of all tiers, which makes its contents known again; a resync starts that way. Purge also resets it.
	//
	// A malformed frame is rejected as a whole and counts as a fault. Write either returns an error that
	// wraps ErrFrame, or returns nil and the fault is counted later.
	Write(f Frame) error
	// Written and Applied count frames. Applied may be called from any goroutine and never exceeds Written.
	// When they are equal, Readers see the effect of every frame.
	Written() uint64
	Applied() uint64
	// Flush waits until Applied reaches the value that Written had when Flush was called.
	Flush(ctx context.Context) error
	// Coalesce lets frames wait until flush or Flush is called. The caller must do so soon after every Write.
	Coalesce() (flush func())
	// AppendMark appends a mark that represents all frames written so far. Lanes progress independently, so a
	// count of applied frames does not show which frames they are.
	AppendMark(dst []uint64) []uint64
	// Passed reports whether all frames of a mark are applied. It is safe for concurrent use.
	Passed(mark []uint64) bool
	// Close flushes pending frames and releases the handle.
	Close()
}

// Query selects a path in one tree, to find the slots that hold a prefix of it.
type Query struct {
	Group     GroupID
	Partition PartitionID
	Anchor    uint64   // root key of a branch (rule M6), 0 for the group's own root
	Locals    []uint64 // local hashes of the complete blocks, starting at the root or anchor
	Unsampled bool     // no client has sent the query, so Index.NextUses ignores it
}

// ExitCursor records which exits of one path Reader.AppendExits has listed. The zero value has none. Its content belongs
// to the index, and all of its Readers may use it, one at a time.
type ExitCursor []uint32

// BlockState describes one block of a query for one slot.
type BlockState struct {
	Tiers TierMask // tiers in which the slot holds the block at this position
	Known bool     // some slot stored the block at this position, and the tree still has the position
	// Evicted means that the slot dropped the block from this position and no longer holds it. Other slots
	// do not affect it. It comes from a bounded log that covers at least the last 500 evicted blocks, and is
	// never set for a path that the slot did not hold. A clear may or may not set it. A purge resets it.
	Evicted bool
}

// Reader serves queries without locks. Only one goroutine at a time may use it.
type Reader interface {
	// MatchSets replaces out by the scores of the query and the wanted tables, for one tree and without traits (see
	// Scorer). It costs the path plus one pass over its holders.
	//
	// A slot's score is exact for the frames that were applied before the call. With concurrent writes, each counted
	// claim was held at some moment during the call, possibly between two operations of one frame. A prefix whose
	// claims were held throughout the call is always counted, regardless of other writes.
	//
	// Below HybridAnchor, the scores are those of Resumable, Mixed stays empty, and Open has the slots that hold the
	// last block of the path on the way to a score or a wanted prefix. In other trees, Open stays empty.
	MatchSets(q Query, want Details, out *Sets)
	// AppendPath appends the local hashes of the longest path in the tree whose sequence hashes
	// (blockhash.NextSequence) are a prefix of q.Sequence. No slot holds a deeper block, so that path has the same
	// scores as the whole sequence. A sequence hash cannot be inverted, so each step picks the child whose local hash
	// produces the next one.
	AppendPath(dst []uint64, q SequenceQuery) []uint64
	// Depth returns the number of leading blocks of the query that are in the tree. No slot holds a deeper one.
	Depth(q Query) int
	// AppendExits appends the local hashes of the blocks that follow the query's whole path in the tree, and advances the
	// cursor. Each such block that a slot holds throughout the call is in this result or in an earlier one of the cursor.
	// Results may repeat a block, or have one that no slot holds.
	AppendExits(dst []uint64, q Query, cursor *ExitCursor) []uint64
	// Explain appends the state of every block of the query for one slot.
	Explain(q Query, s Slot, dst []BlockState) []BlockState
	// Close releases the handle.
	Close()
}

// FaultHandler receives the header of a rejected frame and the reason. The error wraps ErrUnknownName or
// ErrFrame, or reports that memory is exhausted, which also closes the replica. The handler runs on the
// goroutine that applies frames and must not block.
type FaultHandler func(h Header, err error)

// SequenceQuery selects a path by its rolling sequence hashes instead of its local hashes.
type SequenceQuery struct {
	Group     GroupID
	Partition PartitionID
	Anchor    uint64 // as in Query
	// Before is the sequence hash of the block that precedes Sequence[0]. It is used only below a branch's
	// anchor; see BeginsPrompt.
	Before   uint64
	Sequence []uint64
}

// BeginsPrompt reports whether the path starts with a prompt's first block, whose sequence hash is its local hash.
func (q *SequenceQuery) BeginsPrompt() bool { return q.Anchor == 0 || q.Anchor == HybridAnchor }

// Extent is a contiguous part of a run whose names are live in the same tiers. Dump delivers extents
// grouped by run, and ordered by position within a run.
type Extent struct {
	Run    Run
	Start  uint32 // first position
	Tiers  TierMask
	Anchor uint64 // root key of the tree (Parent.Anchor of the store), 0 for the group's own root
	// Path holds the local hashes of all blocks above the extent, starting at the root. An extent can lie
	// below blocks that its slot no longer holds or names, so a restore needs the path to place it. The last
	// Start entries are the earlier positions of the same run. Unlike the slices, Path may be retained.
	Path   *Path
	Parent struct {
		Root bool // the extent begins at the root of its tree: Path is empty
		// Engine is set if Root is false. It is an engine hash of the preceding block. If the parent's name
		// is live, the hash belongs to a live name of the slot; otherwise, to any name that was there.
		Engine uint64
	}
	Locals  []uint64
	Engines []uint64
	Mark    Mark // the run's mark
}

// Stats describes the contents and the activity of an index.
type Stats struct {
	Held     [NumTiers]uint64  // (slot, position) pairs covered, per tier
	Distinct uint64            // positions covered by at least one slot, summed over lanes
	Stored   uint64            // positions that have storage, covered or not
	Chains   uint64            // chains (or whatever unit of storage the implementation has)
	Slots    uint64            // replicas (slot and partition) that hold at least one block
	Frames   uint64            // frames applied
	Faults   uint64            // frames rejected because of ErrUnknownName or ErrFrame
	Bytes    map[string]uint64 // live bytes by purpose
	Reserved uint64            // bytes taken from the operating system
	Limbo    uint64            // freed bytes that cannot be reused until concurrent queries finish
	// OldestPin is how long the oldest running query has been in progress, as observed by successive calls
	// of Stats. A stalled Reader raises it and Limbo.
	OldestPin time.Duration
	// Revoked counts queries that were restarted because their Reader stalled while memory was short.
	Revoked uint64
	// WantShed is the number of blocks that translators should drop to bring the index below its memory
	// limit (rule N8). The index never drops blocks itself.
	WantShed uint64
	Lanes    []LaneStats
}

// CountsDistinct reports whether Distinct is right for n different positions. Each lane counts
// the positions of its own slots, so only an index with one lane counts exactly n.
func (s *Stats) CountsDistinct(n uint64) bool {
	return n <= s.Distinct && s.Distinct <= n*uint64(max(1, len(s.Lanes)))
}

// LiveBytes returns the sum of Bytes without retired memory, which is freed without dropping blocks.
func (s *Stats) LiveBytes() uint64 {
	live := uint64(0)
	for _, n := range s.Bytes {
		live += n
	}
	return live - min(live, s.Limbo)
}

// UsedBytes returns the memory that counts against the index's limit. It counts fragmentation only up to an eighth
// of the live bytes. Dropping scattered blocks frees few whole pages, so dropping until the reserved size fits would
// empty the index.
func (s *Stats) UsedBytes() uint64 {
	return min(s.Reserved-min(s.Reserved, s.Limbo), s.LiveBytes()*9/8)
}

// ShedShare returns WantShed as a fraction of the held blocks, from 0 to 1.
func (s *Stats) ShedShare() float64 {
	held := uint64(0)
	for _, n := range s.Held {
		held += n
	}
	if s.WantShed == 0 || held == 0 {
		return 0
	}
	return min(1, float64(s.WantShed)/float64(held))
}

// LaneStats describes one lane.
type LaneStats struct {
	CPU     int           // core that the lane is pinned to, -1 = none
	Queued  uint64        // frames waiting
	Busy    time.Duration // total wall time during which the lane had work
	Frames  uint64
	Stalled uint64 // times a writer blocked on a full ring
	// Apply is the time from enqueuing a frame in the lane's ring until it is applied. It samples one frame
	// in 64 and accumulates over the lane's lifetime.
	Apply Histogram
}

// Histogram is a distribution of durations.
type Histogram struct {
	Bounds []time.Duration // upper bounds of the buckets, ascending; must not be modified
	Counts []uint64        // per bucket, not cumulative; the last counts values above all bounds
	Sum    time.Duration
}
