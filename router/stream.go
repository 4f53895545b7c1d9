package router

import (
	"slices"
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

// RejectedShed is the reason of blocks that were dropped to stay within the memory limit.
const RejectedShed = "shed"

// streamStates is every state, in the order in which one of them decides the state of
// a whole worker.
var streamStates = []StreamState{
	StreamFailed, StreamPending, StreamBuffering, StreamCatchingUp, StreamActive, StreamPaused,
}

// aggregate returns the state of a worker from those of its ranks.
func aggregate(states []StreamState) StreamState {
	for _, s := range streamStates {
		for _, have := range states {
			if have == s {
				return s
			}
		}
	}
	return StreamPending
}

// StreamStatus describes the stream of one rank. Counters run since this rank was
// registered, over all its lives.
type StreamStatus struct {
	Instance string
	Rank     uint32
	Group    uint32
	Reader   string // node that reads it; "" = this one, which is alone
	State    StreamState
	// LastError is the last thing that went wrong, "" for nothing.
	LastError string
	// Registered is the time since the registration; LastEvent since the last batch
	// that carried this rank, negative when there was none yet.
	Registered time.Duration
	LastEvent  time.Duration

	Life uint64 // that the reader writes; 0 = none yet
	// Sequence is the latest batch, and Acknowledged the latest one that every owner of its
	// blocks has applied, with all before it; -1 = none.
	Sequence, Acknowledged int64

	Batches uint64
	Events  uint64
	Gaps    uint64 // sequence gaps seen
	Losses  uint64 // times that batches were missing and did not come back by replay
	Replays uint64 // replays asked for
	Lives   uint64 // lives of this rank so far; 1 = never restarted
	// Inherited are the blocks that came with a life of another reader; Loose are those of
	// them below a block that is gone, whose names cannot be checked.
	Inherited, Loose uint64

	// Rejected counts events left out, and RejectedBlocks the blocks in them, by reason
	// ("malformed", "unknown_tag", "token_count", "block_size", "contradiction", ...).
	Rejected       map[string]uint64
	RejectedBlocks map[string]uint64
	Orphans        uint64 // blocks that wait for their parent, now
	OrphanBytes    uint64 // memory that they take
	OrphansLost    uint64 // blocks that fell out of the full pool
	Healed         uint64 // blocks claimed from proof instead of their own store
	Unresolved     uint64 // hashes of a pool whose tokens are not known
	Unhealed       string // why orphans or such hashes remain, and what helps
	// CanReplay: a replay endpoint is registered. ReplayDepth is the number of batches that
	// it was seen to keep; 0 = not known.
	CanReplay   bool
	ReplayDepth uint64
	// BlockSizeMismatches counts stores whose blocks have another size than registered;
	// SeenBlockSize is the last such size.
	BlockSizeMismatches uint64
	SeenBlockSize       uint32

	Held [indexer.NumTiers]uint64 // blocks held now, per tier
	// Degraded says why the content is known to be incomplete, "" when it is sound. Scores
	// may be too high or too low until the stream is rebuilt.
	Degraded string
	// SinceCleared is the time since lost events cleared the rank, and SinceShed since a memory
	// limit dropped some of its blocks; 0 = never.
	SinceCleared, SinceShed time.Duration
	// Refused: the engine's hashes do not name prefixes, nothing of it is credited.
	Refused bool
	Lag     time.Duration // of the last batch, from the engine's clock to applied; 0 = not known
	// Warnings are further remarks of whoever reads the stream.
	Warnings []string
	// ReplaySilent and Oversized are those of them that report a silent replay endpoint and a
	// batch above the message limit.
	ReplaySilent, Oversized string
	// Notes are recent events that need no action, such as a completed failover.
	Notes []string

	shares  string // a remark on another worker with the same endpoint or replay endpoint; "" = none
	joining bool   // its first replay is under way
}

// showJoining keeps the status from promising blocks that responses do not credit yet.
func (s *StreamStatus) showJoining() {
	s.Acknowledged = -1
	if s.State == StreamActive && s.Batches > 0 {
		s.State = StreamCatchingUp
	}
	s.joining = s.State == StreamBuffering || s.State == StreamCatchingUp
	if s.joining {
		s.Notes = append(slices.Clip(s.Notes), joiningText)
	}
}
