package server

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// StreamState is the state of a rank's stream as /workers shows it.
type StreamState string

// The states of a stream.
const (
	StreamPending    StreamState = "pending"     // registered, not connected yet
	StreamBuffering  StreamState = "buffering"   // holding live batches back while older ones are fetched
	StreamCatchingUp StreamState = "catching_up" // applying replayed batches
	StreamActive     StreamState = "active"
	StreamPaused     StreamState = "paused"
	StreamFailed     StreamState = "failed"
)

// RejectedShed is the StreamStatus.RejectedBlocks key for blocks dropped to stay within the memory limit.
const RejectedShed = "shed"

// streamStates lists every state by precedence: a worker has the first state that any of its ranks has.
var streamStates = []StreamState{
	StreamFailed, StreamPending, StreamBuffering, StreamCatchingUp, StreamActive, StreamPaused,
}

// StreamStatus describes the stream of one rank. Counters start when the current ingest node opens the stream,
// and span the rank's incarnations since then.
type StreamStatus struct {
	Instance   string      `msgpack:"Instance"`
	Rank       uint32      `msgpack:"Rank"`
	Group      uint32      `msgpack:"Group"`
	IngestNode string      `msgpack:"Reader"` // the ingest node; "" on a standalone node
	State      StreamState `msgpack:"State"`
	// LastError is the stream's latest error, or "".
	LastError string `msgpack:"LastError"`
	ErrorKind string `msgpack:"ErrorKind"` // see api.Listener
	// Registered is the time since the current ingest node opened the stream. LastEvent is the time since the
	// rank's last batch, or negative if there was none yet.
	Registered time.Duration `msgpack:"Registered"`
	LastEvent  time.Duration `msgpack:"LastEvent"`

	Incarnation uint64 `msgpack:"Life"` // the incarnation that the ingest node writes; 0 = none yet
	// Sequence is the latest batch. Acknowledged is the latest batch that all owners have applied, along with
	// all earlier ones. -1 = none.
	Sequence     int64 `msgpack:"Sequence"`
	Acknowledged int64 `msgpack:"Acknowledged"`

	Batches      uint64 `msgpack:"Batches"`
	Events       uint64 `msgpack:"Events"`
	Gaps         uint64 `msgpack:"Gaps"`    // sequence gaps seen
	Losses       uint64 `msgpack:"Losses"`  // gaps that replay did not recover
	Replays      uint64 `msgpack:"Replays"` // replay requests sent
	Incarnations uint64 `msgpack:"Lives"`   // incarnations of this rank at this ingest node; 1 = no restart
	// Inherited counts the blocks taken over from a previous ingest node. Loose counts those of them that lie
	// below a removed block, so that their engine hashes cannot be checked.
	Inherited uint64 `msgpack:"Inherited"`
	Loose     uint64 `msgpack:"Loose"`

	// Rejected counts the rejected events, and RejectedBlocks the blocks in them, by reason
	// ("malformed", "unknown_tag", "token_count", "block_size", "contradiction", ...).
	Rejected       map[string]uint64 `msgpack:"Rejected"`
	RejectedBlocks map[string]uint64 `msgpack:"RejectedBlocks"`
	Orphans        uint64            `msgpack:"Orphans"`     // blocks currently waiting for their parent
	OrphanBytes    uint64            `msgpack:"OrphanBytes"` // memory that they take
	OrphansLost    uint64            `msgpack:"OrphansLost"` // orphans dropped because the orphan pool was full
	Healed         uint64            `msgpack:"Healed"`      // blocks credited by healing, without their own store event
	Unresolved     uint64            `msgpack:"Unresolved"`  // hashes that a shared pool announced and whose tokens are unknown
	Unhealed       string            `msgpack:"Unhealed"`    // why orphans or unresolved hashes remain, and the remedy
	// CanReplay is set if a replay endpoint is registered. ReplayDepth is the observed number of batches that
	// the endpoint retains; 0 = unknown.
	CanReplay   bool   `msgpack:"CanReplay"`
	ReplayDepth uint64 `msgpack:"ReplayDepth"`
	// BlockSizeMismatches counts stores whose block size differs from the registered one;
	// SeenBlockSize is the last such size.
	BlockSizeMismatches uint64 `msgpack:"BlockSizeMismatches"`
	SeenBlockSize       uint32 `msgpack:"SeenBlockSize"`

	Held [indexer.NumTiers]uint64 `msgpack:"Held"` // blocks held now, per tier
	// Degraded is the reason why the rank's blocks are known to be inaccurate, or "". Scores may be too high or
	// too low until the stream is rebuilt.
	Degraded string `msgpack:"Degraded"`
	// SinceCleared is the time since lost events cleared the rank, and SinceShed since a memory
	// limit dropped some of its blocks; 0 = never.
	SinceCleared time.Duration `msgpack:"SinceCleared"`
	SinceShed    time.Duration `msgpack:"SinceShed"`
	// Lacking estimates the dropped blocks that the engine still holds.
	Lacking uint64 `msgpack:"Lacking"`
	// Refused is set if the engine's hashes do not identify prefixes. None of its blocks are credited then.
	Refused bool          `msgpack:"Refused"`
	Lag     time.Duration `msgpack:"Lag"` // of the last batch, from the engine's clock to applied; 0 = not known
	// Warnings are further warnings from the ingest node.
	Warnings []string `msgpack:"Warnings"`
	// ReplaySilent and Oversized repeat the entries of Warnings, if any, that report a silent replay endpoint
	// and a batch above the message limit.
	ReplaySilent string `msgpack:"ReplaySilent"`
	Oversized    string `msgpack:"Oversized"`
	// UnknownEvents and Gapped do the same for skipped events, and for missing ones that only a dump can replace.
	UnknownEvents string `msgpack:"UnknownEvents"`
	Gapped        string `msgpack:"Gapped"`
	// Unusable does the same if most of the recent stores of a tier could not be indexed.
	Unusable string `msgpack:"Unusable"`
	// Notes are recent events that need no action, such as a completed failover.
	Notes []string `msgpack:"Notes"`

	shares  string // warning about another worker with the same endpoint or replay endpoint; "" = none
	joining bool   // its first replay is under way
}
