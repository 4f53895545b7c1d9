package router

import (
	"context"
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Cluster is the router's interface to the node that it runs in. All methods are safe for concurrent use.
type Cluster interface {
	// View returns the worker catalog as this node has applied it.
	View() *catalog.View
	// Layout returns the partitioning of the key space. It never changes.
	Layout() shard.Layout
	// Bigram reports whether engines of the group send EAGLE pages, whose local hashes cover one more token.
	// It may become true when the first such page arrives.
	Bigram(group uint32) bool
	// NewSearcher returns a Searcher for use by one goroutine at a time. The router keeps a bounded number of
	// them and closes them in Close.
	NewSearcher() Searcher

	// Register adds one rank. It returns when the catalog has it, before the stream is
	// connected. The errors are those of catalog.Register.
	Register(ctx context.Context, r catalog.Registration) error
	// Unregister removes a worker or a rank. It returns once its blocks are invisible to queries. The errors are
	// those of catalog.Unregister.
	Unregister(ctx context.Context, u catalog.Unregistration) error

	// Streams returns the state of every rank's stream, in the order of View.Workers
	// and their ranks. The slice belongs to the caller.
	Streams() []StreamStatus
	// PauseStream stops ingesting a rank's stream, and ResumeStream resumes it.
	PauseStream(ctx context.Context, instance string, rank uint32) error
	ResumeStream(ctx context.Context, instance string, rank uint32) error

	// DumpSlot calls visit for every stretch that an incarnation holds in its slot, partition by partition. It
	// visits nothing once the slot belongs to another incarnation. visit must not retain the slices.
	DumpSlot(ctx context.Context, group indexer.GroupID, slot indexer.Slot, incarnation uint64, visit func(indexer.Stretch) error) error

	// Ready reports whether this node may serve its part of the index. If not, wait describes what it is
	// waiting for.
	Ready() (ok bool, wait Wait)
	// Status returns counters of the node.
	Status() NodeStatus

	// Members returns every member of the cluster, sorted by name. The slice belongs to the caller.
	Members() []MemberStatus
	// Shards returns each partition's owners and size, and the shard map changes in progress.
	Shards(ctx context.Context) ShardsStatus
	// Leave starts moving a member's partitions and streams to other nodes, after which it leaves the cluster.
	// It returns once the request is committed; Members and Shards show the progress. Remove deletes a member
	// that is permanently gone, and requires force for a live one. The errors wrap catalog.ErrNotFound for an
	// unknown member, and catalog.ErrConflict for a refusal, whose text gives the remedy.
	Leave(ctx context.Context, name string) error
	Remove(ctx context.Context, name string, force bool) error

	// Snapshot writes this node's replicas to its disk and returns when they are written. The error wraps
	// catalog.ErrConflict if the node has no snapshot directory, or another snapshot is in progress.
	Snapshot(ctx context.Context) (SnapshotResult, error)
}

// Values of Wait.Reason that clients of other indexers recognize.
const (
	ReasonRecovering     = "recovering_from_peer"
	ReasonInitialWorkers = "waiting_for_min_initial_workers"
)

// ErrUnavailable is wrapped by transient errors of a Cluster: no leader, no quorum, or shutting down. The
// router responds with 503.
var ErrUnavailable = errors.New("unavailable")

// Searcher performs the index reads of one request at a time. It is not safe for concurrent use.
type Searcher interface {
	// Begin starts a request. Its reads share one deadline and are canceled with ctx.
	Begin(ctx context.Context)
	indexer.Reader
	// Prefixes appends, for each row, the prefix of the query that the row's slot holds. A row's Depth is the
	// length of the slot's tier walk, as far as the caller knows it.
	Prefixes(q indexer.Query, rows []indexer.Row, dst []indexer.Prefix) []indexer.Prefix
	// Pin returns the shard map index at which the latest read was served. Cluster.View has reached that index.
	// A slot in the result belongs to the incarnation that holds it in a view taken after the read, provided
	// that the incarnation began at or before the pin. Otherwise the slot must not be credited.
	Pin() uint64
	// Completeness ends the request and reports what its results may lack. A standalone node returns the zero
	// value. An error wraps ErrUnavailable and means that the results must not be used: they are stale, and
	// the node is configured to refuse stale reads.
	Completeness() (Completeness, error)
}

// Completeness describes what a response may lack (guarantee 3: incomplete responses are marked).
type Completeness struct {
	// Partial is set if part of the cluster did not respond, or a credited stream is behind. Missing lists the
	// causes.
	Partial bool
	Missing []string
	// Stale is set if this node, or an owner that it read from, cannot confirm that its shard map is current.
	// MapAge is an upper bound on the age of that map; 0 = unknown.
	Stale  bool
	MapAge time.Duration
	// EventsLost is set by the router from Losses. A Searcher leaves it empty.
	EventsLost api.EventsLost
}

// Losses is a Cluster that knows the ranks of all its nodes that have the problem events_lost.
type Losses interface {
	// EventsLost is called for every query, so it must be cheap while there are none.
	EventsLost(group uint32) api.EventsLost
}

// NodeStatus is a snapshot of a node for /status and /metrics.
type NodeStatus struct {
	Node       string // name of the node, "" when it has none
	Version    string
	MinWorkers int // workers that the node waits for before it is ready, 0 = none
	Index      indexer.Stats
	// Translators is the memory in bytes that is reserved for the engine hashes of the streams that this node
	// ingests. It is not included in Index.
	Translators uint64
	// Resident is the memory of the whole process in bytes, and MemoryLimit its cgroup's limit.
	// Each is 0 if unknown.
	Resident, MemoryLimit uint64

	Events EventCounts
	Lag    indexer.Histogram // from a batch's engine timestamp until it is applied
	// CannotLose names a node whose failure the cluster would not tolerate, and gives the reason, such as that
	// it is the only voter. It is "" if any single node may fail.
	CannotLose string
	Cluster    ClusterStatus
	Search     SearchStatus
	// Peers is the traffic on the link to each other node, sorted by name. It is empty on a standalone node.
	Peers []PeerTraffic
	// Placement is where the threads run.
	Placement api.Placement
}

// EventCounts counts engine events since the node started.
type EventCounts struct {
	// Applied counts events by type and result.
	Applied map[EventResult]uint64
	// DuplicateStores counts stores that changed nothing.
	DuplicateStores uint64
	// UnknownRemoves counts removed hashes that were not held, in the device tier and
	// in the tiers below it.
	UnknownRemoves, UnknownLowerRemoves uint64
	// CapacityExhausted counts stores that found no slot.
	CapacityExhausted uint64
}

// EventResult holds the metric labels of an event's type and result.
type EventResult struct {
	Type   string // "stored", "removed", "cleared"
	Status string // "ok", "parent_block_not_found", "block_not_found", "invalid_block", ...
}
