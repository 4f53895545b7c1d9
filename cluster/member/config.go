package member

import (
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport"
)

// Config configures a Member. Zero durations select the defaults of the underlying packages.
type Config struct {
	// Self is this node's member record. Self.Boot identifies the current process. Self.Link is the
	// listen address, whose port may be 0.
	Self      state.Member
	ClusterID string
	// Bootstrap makes this node bootstrap a cluster with the given Partitions and Replicas, unless its log
	// already belongs to a cluster.
	Bootstrap  bool
	Partitions uint32
	Replicas   int
	// MaxProtocol is the highest protocol version that this node announces; 0 = the constant MaxProtocol.
	MaxProtocol int

	Ingest      stream.Config // Layout and AssignmentEpoch are taken from the log
	StaleReads  search.StaleReads
	Deadline    time.Duration // timeout of a query
	TServe      time.Duration // lease duration; see search.Config.TServe
	LinkTimeout time.Duration // silence after which a link session is not current
	Heartbeat   time.Duration // Raft's heartbeat timeout
	Grace       time.Duration // how long a member is dead before its replicas are rebuilt
	RemoveAfter time.Duration // how long it is dead before it is removed; 0 = never
	Settle      time.Duration // delay of rebalancing after a member joins
	StuckAfter  time.Duration // how long a member must fail health checks to count as dead
	WeighEvery  time.Duration // interval between the leader's comparisons of load and placement
	// DrainTimeout ends a handover of streams at shutdown that does not advance. If it is 0, they fail over instead.
	// DrainDelay is the minimum time that a node keeps serving after it has stopped being ready.
	DrainTimeout, DrainDelay time.Duration
	// StripeFrom is the load, in blocks, below which a partition is never striped; 0 = plan.DefaultStripeFrom.
	StripeFrom uint64
	// ResyncRate limits this node's outgoing resync traffic, in bytes per second. 0 means unlimited.
	ResyncRate int64
	// SnapshotEvery is the interval between index snapshots in Deps.Snapshots. If it is 0, snapshots are
	// written only at shutdown and on request.
	SnapshotEvery time.Duration
	Logger        *slog.Logger // nil = discard
}

// Gossip is the part of *gossip.Gossip that a member needs.
type Gossip interface {
	Peers() []gossip.Peer
	// Watch returns a new channel that signals when the result of Peers may have changed.
	Watch() <-chan struct{}
	Meta() gossip.Meta
	SetMeta(gossip.Meta) error
	// Leave announces that this process is exiting. It may be called more than once.
	Leave(timeout time.Duration) error
	// Vouch sets a function that keeps a node alive although it has missed its probes.
	Vouch(alive func(name string) bool)
	// Incompatibility explains why a peer's protocol versions are refused, or returns nil.
	Incompatibility() error
}

// Deps holds the dependencies of a Member. All but Snapshots and LowSpace are required.
type Deps struct {
	Links   transport.MeshNetwork // between nodes
	Network transport.Network     // to engines
	Raft    raftlog.Transport
	Stores  raftlog.Stores
	Gossip  Gossip
	// OpenIndex opens the index with the member's fault handler. Run closes the index before it returns.
	OpenIndex func(onFault indexer.FaultHandler) (indexer.Index, error)
	// Snapshots is the directory for index snapshots. nil disables them.
	Snapshots snapshot.Dir
	// LowSpace reports that the disk of the log is nearly full; nil = never.
	LowSpace func() bool
}
