package server

import (
	"context"
	"errors"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Cluster is the node whose API a Router serves. All methods are safe for concurrent use.
type Cluster interface {
	// View returns the worker catalog as this node has applied it.
	View() *catalog.View
	// Layout returns the partitioning of the key space. It never changes.
	Layout() shard.Layout
	// BetterOwners returns the members that are ready owners of the whole partition, unless this node is one.
	BetterOwners(partition uint32) []string
	// Bigram reports whether engines of the group send EAGLE pages, whose local hashes cover one more token.
	// It may become true when the first such page arrives.
	Bigram(group uint32) bool
	// NewSearcher returns a Searcher for use by one goroutine at a time. The router keeps a bounded number of
	// them and closes them in Close.
	NewSearcher() Searcher

	// AppendBacklogs appends the nodes that are behind. Every query calls it, so it must be cheap while there are none.
	AppendBacklogs(dst []Backlog) []Backlog
	// Staleness is Searcher.Marks for a response that is read from the catalog alone.
	Staleness() (Completeness, error)

	// Register adds one rank. It returns when the catalog has it, before the stream is
	// connected. The errors are those of catalog.Register.
	Register(ctx context.Context, r catalog.Registration) error
	// Unregister removes a worker or a rank. It returns once its blocks are invisible to queries. The errors are
	// those of catalog.Unregister.
	Unregister(ctx context.Context, u catalog.Unregistration) error
	// DrainWorker returns when View has the change. A refusal wraps catalog.ErrConflict.
	DrainWorker(ctx context.Context, d catalog.Drain) error
	// CatchUp returns once View has every change that any node has confirmed.
	CatchUp(ctx context.Context) error

	// Streams returns the state of every rank's stream, in the order of View.Workers
	// and their ranks. The slice belongs to the caller.
	Streams() []StreamStatus
	// PauseStream stops ingesting a rank's stream, and ResumeStream resumes it.
	PauseStream(ctx context.Context, instance string, rank uint32) error
	ResumeStream(ctx context.Context, instance string, rank uint32) error

	// DumpSlot calls visit for every extent that an incarnation holds in its slot, partition by partition. It
	// visits nothing once the slot belongs to another incarnation. visit must not retain the slices.
	DumpSlot(ctx context.Context, group indexer.GroupID, slot indexer.Slot, incarnation uint64, visit func(indexer.Extent) error) error

	// Ready reports whether this node may serve its part of the index, or what it is waiting for.
	Ready() api.Readiness
	// Status returns counters of the node.
	Status() NodeStatus
	// IngestTotals returns this node's totals. Unlike Status, it does not wait for the lanes.
	IngestTotals() (events uint64, lag indexer.Histogram)
	// Isolation returns ReasonIsolated, ReasonNoQuorum or "", and its cause as a sentence.
	Isolation() (reason, cause string)
	// CutLinks returns the pairs of live members that have no direct link.
	CutLinks() []api.CutLink

	// RelayReport has the other nodes call Router.AcceptReport. It must not wait for them or keep body.
	// final marks a router's last report, whose loss would make the router seem to have vanished.
	RelayReport(body []byte, final bool)
	// CutOff reports whether this node has lost contact with the cluster, and may be missing reports.
	CutOff() bool
	// Keepers returns this node's name, and the live members among which the measurement of misses is divided. There
	// are none while a member may lack it. SendToKeeper has another of them call Router.AcceptMisses, and must not wait.
	Keepers() (self string, all []string)
	SendToKeeper(name string, body []byte)

	// Members returns every member of the cluster, sorted by name. The slice belongs to the caller.
	Members() []api.Member
	// Shards returns each partition's owners and size, and the shard map changes in progress. No list is nil.
	Shards(ctx context.Context) api.Shards
	// Leave starts moving a member's partitions and streams to other nodes, after which it leaves the cluster.
	// It returns once the request is committed; Members and Shards show the progress. Remove deletes a member
	// that is permanently gone, and requires force for a live one. The errors wrap catalog.ErrNotFound for an
	// unknown member, and catalog.ErrConflict for a refusal, whose text gives the remedy.
	Leave(ctx context.Context, name string) error
	Remove(ctx context.Context, name string, force bool) error
	// Replicas returns the replication factor. SetReplicas returns when its change is committed, before replicas
	// have moved. A refusal wraps catalog.ErrConflict.
	Replicas() int
	SetReplicas(ctx context.Context, n int) error

	// Snapshot writes this node's replicas to its disk and returns when they are written. The error wraps
	// catalog.ErrConflict if the node has no snapshot directory, or another snapshot is in progress.
	Snapshot(ctx context.Context) (api.Snapshot, error)
}

// Values of api.Readiness.Reason that clients of other indexers recognize.
const (
	ReasonRecovering     = "recovering_from_peer"
	ReasonInitialWorkers = "waiting_for_min_initial_workers"
)

// ErrUnavailable is wrapped by transient errors of a Cluster: no leader, no quorum, or shutting down. The
// router responds with 503.
var ErrUnavailable = errors.New("unavailable")

// A Cluster supplies the searchers of queries, and those report their completeness.
type (
	Searcher     = query.Searcher
	Completeness = query.Completeness
)

// Backlog reports that a node has not applied engine events within the staleness bound.
type Backlog struct {
	api.Backlog
	// Group is the index group of the streams. It is valid only if Streams is not 0.
	Group uint32
	// Delays reports whether the late streams can include one of the workers'; nil = they always can.
	Delays func(workers []string) bool
}
