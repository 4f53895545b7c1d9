package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/translate"
)

// State is the ingest state of one rank, as GET /workers shows it.
type State uint8

// The states.
const (
	Pending    State = iota // no connection to the publisher
	Buffering               // batches wait for a slot
	CatchingUp              // a replay is running
	Active                  // live
	Paused                  // by an operator
	Failed                  // needs attention; LastError has the reason
)

// String is the text in JSON and metrics.
func (s State) String() string {
	return [...]string{"pending", "buffering", "catching_up", "active", "paused", "failed"}[s]
}

// Result is the outcome of one event.
type Result uint8

// The results, in the order of RankCounters.Events.
const (
	Applied        Result = ingest.ResultApplied        // it changed the slot, or repeated known blocks
	Orphaned       Result = ingest.ResultOrphaned       // its parent is unknown, so its blocks wait and do not count yet
	UnknownBlock   Result = ingest.ResultUnknownBlock   // it removes only blocks that the slot does not hold
	Rejected       Result = ingest.ResultRejected       // it contradicts earlier events with the same hashes
	Refused        Result = ingest.ResultRefused        // the slot's engine hashes do not identify prefixes
	OtherGroup     Result = ingest.ResultOtherGroup     // it belongs to a cache group that is not indexed
	WrongBlockSize Result = ingest.ResultWrongBlockSize // its block size differs from the index group's
)

// String is the metric label.
func (r Result) String() string {
	return [...]string{
		Applied:        "ok",
		Orphaned:       "parent_block_not_found",
		UnknownBlock:   "block_not_found",
		Rejected:       "invalid_block",
		Refused:        "refused",
		OtherGroup:     "other_cache_group",
		WrongBlockSize: "block_size_mismatch",
	}[r]
}

// SourceCounters are the counters of one source since this node opened it.
type SourceCounters diagnose.SourceCounters

// RankStatus is a snapshot of one (worker, rank).
type RankStatus struct {
	Rank        uint32
	Slot        indexer.Slot
	Incarnation uint64 // the incarnation; 0 = no slot yet
	Discovered  bool   // the rank appeared in batches and is not registered
	State       State
	LastError   string
	ErrorKind   string   // classifies the cause of a failed or pending stream, as in GET /workers
	Degraded    string   // why the blocks may differ from the engine's; "" = not degraded
	Warnings    []string // problems that need an operator's attention
	Notes       []string // recent events that need no action
	// Short is true if the stream began late because its replay failed. Older blocks are unknown until a later
	// replay succeeds. Warnings also reports this.
	Short bool
	// ReplaySilent and Oversized repeat the entries of Warnings about a silent replay endpoint and about a batch
	// above Config.MaxMessage. They are empty if there is no such warning.
	ReplaySilent, Oversized string
	// UnknownEvents and Gapped repeat the warnings about skipped events, and about missing events that only a dump can
	// replace.
	UnknownEvents, Gapped string
	// Unusable repeats the warning that most of the recent stores of a tier could not be indexed.
	Unusable string
	// Unresolved counts the Mooncake pool hashes whose tokens are unknown. Unhealed explains why they, or the
	// translator's orphans, are unresolved, and suggests a remedy.
	Unresolved uint64
	Unhealed   string

	HasSequence bool
	Sequence    uint64 // of the latest batch of this rank
	// Acknowledged is the latest batch of this incarnation that every owner has applied, along with all earlier
	// ones (invariant I5). It lags by a few ticks, and is valid only if HasAcknowledged is true.
	HasAcknowledged bool
	Acknowledged    uint64
	LastBatch       time.Time
	LastEvent       time.Time     // latest batch with events
	Lag             time.Duration // of the latest batch, from its engine timestamp or a later connection to the start of its translation
	Waiting         int           // batches queued while the slot waits for an incarnation
	// CanReplay is true if a replay endpoint is registered. ReplayDepth is the observed size of the engine's
	// replay buffer, in batches; 0 = unknown.
	CanReplay   bool
	ReplayDepth uint64
	// WrongBlockSize is the latest block size in an event that differs from the group's; 0 = none.
	WrongBlockSize uint32
	// LastCleared is when lost events or a newly revealed cache group last cleared the rank, and LastShed
	// when a memory limit last dropped some of its blocks; zero if never.
	LastCleared, LastShed time.Time
	// Recovered is true unless the rank has the doubt events_lost, which follows such a clear.
	Recovered bool
	// Lacking estimates the dropped blocks that the engine still holds, for ten minutes after LastShed.
	Lacking uint64

	Counters   RankCounters
	Translator translate.Stats
}

// SourceStatus is a snapshot of one source. It is immutable.
type SourceStatus struct {
	ID                                 uint64
	Worker                             string
	Group                              indexer.GroupID
	Endpoint, ReplayEndpoint, Topic    string
	Binds                              bool // this node listens, and engines push to it
	Loop                               int  // index of the source's loop
	Connected                          bool
	State                              State
	LastError                          string
	Opened, LastMessage, LastConnected time.Time
	Held                               int  // live batches that the streams have buffered
	Waiting                            bool // a stream has a backlog that waits for capacity on this node
	OutrunsReplay                      bool // that backlog may be longer than the engine can replay
	Movable                            bool // a handover that began now would keep the source's blocks
	Counters                           SourceCounters
	Ranks                              []RankStatus // ordered by rank
}

// LagHistogram is the distribution of the time from a batch's engine timestamp until the index has applied the batch.
// The delay of the stream's fastest batch is subtracted, so that a difference between the clocks cancels out. A
// replayed batch that is older than the connection is measured from the time of the connection.
type LagHistogram struct {
	indexer.Histogram
	Skewed uint64 // batches with a timestamp ahead of this node's clock
}
