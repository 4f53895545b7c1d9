package server

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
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
	Removals     uint64 `msgpack:"Removals"` // the events that removed blocks
	Resets       uint64 `msgpack:"Resets"`   // the events that cleared the cache
	Gaps         uint64 `msgpack:"Gaps"`     // sequence gaps seen
	Losses       uint64 `msgpack:"Losses"`   // gaps that replay did not recover
	Replays      uint64 `msgpack:"Replays"`  // replay requests sent
	Incarnations uint64 `msgpack:"Lives"`    // incarnations of this rank at this ingest node; 1 = no restart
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

// rankStreams has the status of every rank that an ingest node reports. A nil value has none.
type rankStreams map[streamKey]*StreamStatus

// streamKey identifies a rank in maps of stream status.
type streamKey struct {
	instance string
	rank     uint32
}

// byRank indexes a list of streams, and adds to its elements what only the catalog shows.
func byRank(all []StreamStatus, view *catalog.View) rankStreams {
	streams := make(rankStreams, len(all))
	for i := range all {
		streams[streamKey{all[i].Instance, all[i].Rank}] = &all[i]
	}
	seen := endpoints{publishers: map[publisher]string{}, replays: map[string]catalog.Source{}}
	for _, source := range view.Sources() {
		shares := seen.conflict(source)
		seen.add(source)
		for _, rank := range source.Ranks {
			s := streams.of(source.Worker, rank.Rank)
			if s == nil {
				continue
			}
			s.shares = shares
			if source.Group.Joining(rank.Slot) {
				s.showJoining()
			}
		}
	}
	return streams
}

// of returns the status of a rank, or nil.
func (m rankStreams) of(instance string, rank uint32) *StreamStatus {
	return m[streamKey{instance, rank}]
}

// state returns the state of a rank's stream. It is pending until an ingest node reports it.
func (m rankStreams) state(instance string, rank uint32) StreamState {
	if s := m.of(instance, rank); s != nil {
		return s.State
	}
	return StreamPending
}

// showJoining keeps the status from promising blocks that responses do not credit yet.
func (s *StreamStatus) showJoining() {
	s.Acknowledged = -1
	if s.State == StreamActive && s.Batches > 0 {
		s.State = StreamCatchingUp
	}
	s.joining = s.State == StreamBuffering || s.State == StreamCatchingUp
	if s.joining {
		s.Notes = append(slices.Clip(s.Notes), query.JoiningText)
	}
}

type publisher struct{ endpoint, topic string }

// endpoints finds workers that are registered with each other's endpoints.
type endpoints struct {
	publishers map[publisher]string      // to the worker
	replays    map[string]catalog.Source // by replay endpoint
}

func (e endpoints) add(s catalog.Source) {
	e.publishers[publisher{s.Endpoint, s.Topic}] = s.Worker
	if s.ReplayEndpoint != "" && !s.IsDynamo() { // Dynamo's workers in one process share a port
		e.replays[s.ReplayEndpoint] = s
	}
}

// conflict returns a warning about an earlier source that shares an endpoint with s, or "".
func (e endpoints) conflict(s catalog.Source) string {
	if other := e.publishers[publisher{s.Endpoint, s.Topic}]; other != "" && other != s.Worker && !s.Ranks[0].IsPool() { // models share a pool
		return fmt.Sprintf("worker %s is registered at the same endpoint: both get the same engine's blocks", other)
	}
	if other, ok := e.replays[s.ReplayEndpoint]; ok && other.Worker != s.Worker && other.Endpoint != s.Endpoint {
		return fmt.Sprintf("worker %s has another endpoint and the same replay endpoint %s: one of them gets the other's blocks",
			other.Worker, s.ReplayEndpoint)
	}
	return ""
}

// pauseListener serves POST /test/pause_listener.
func (c *call) pauseListener() error {
	return c.control("paused", c.router.cluster.PauseStream, StreamPending, StreamActive)
}

// resumeListener serves POST /test/resume_listener.
func (c *call) resumeListener() error {
	return c.control("resumed", c.router.cluster.ResumeStream, StreamPaused, StreamFailed)
}

// control applies do to the requested stream if it is in one of the states from. done is the action's past
// participle, for the error text.
func (c *call) control(done string, do func(context.Context, string, uint32) error, from ...StreamState) error {
	q, err := c.parse(query.ListenerBody, false)
	if err != nil {
		return err
	}
	instance, number, err := q.Listener()
	if err != nil {
		return err
	}
	if err := c.requireRightTo(instance); err != nil {
		return err
	}
	w, ok := c.router.cluster.View().Worker(instance)
	if !ok {
		return &apiError{status: http.StatusNotFound, text: fmt.Sprintf("instance %s not found", instance)}
	}
	for _, rank := range w.Ranks {
		if rank.Rank != number {
			continue
		}
		if s := c.router.streamsByRank().state(w.Name, rank.Rank); !slices.Contains(from, s) {
			return &apiError{
				status: http.StatusConflict,
				text:   fmt.Sprintf("instance %s dp_rank %d cannot be %s from status %s", instance, number, done, s),
			}
		}
		if err := do(c.r.Context(), instance, number); err != nil {
			return err
		}
		return c.ok(http.StatusOK)
	}
	return &apiError{status: http.StatusNotFound, text: fmt.Sprintf("instance %s dp_rank %d not found", instance, number)}
}
