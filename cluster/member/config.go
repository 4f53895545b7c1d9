package member

import (
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/search"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport"
)

// Config of a Member. Zero durations mean the defaults of the packages.
type Config struct {
	// Self is this node as it introduces itself. Boot is its present process. Link is
	// where it listens; the port may be 0.
	Self      state.Member
	ClusterID string
	// Found makes this node begin the cluster, with so many partitions and owners of each,
	// unless that has been done.
	Found      bool
	Partitions uint32
	Replicas   int
	// MaxProtocol is the highest protocol version that this node announces; 0 = the constant MaxProtocol.
	MaxProtocol int

	Ingest      ingest.Config // Layout and Tenure are taken from the log
	StaleReads  search.StaleReads
	Deadline    time.Duration // of a query
	TServe      time.Duration // age of the map that reads may rest on
	LinkTimeout time.Duration // silence after which a session is not current
	Heartbeat   time.Duration // of raft
	Grace       time.Duration // from dead to gone
	Settle      time.Duration // after an arrival, until copies for balance begin
	StuckAfter  time.Duration // without taking part, until a member that gossip hears counts as dead
	WeighEvery  time.Duration // between the leader's comparisons of load and layout
	// DrainTimeout bounds the handover of streams at shutdown; 0 = they fail over instead.
	// DrainDelay is the least time that a node keeps serving after it stopped being ready.
	DrainTimeout, DrainDelay time.Duration
	// StripeFrom is the load, in blocks, below which a partition is never striped; 0 = plan.DefaultStripeFrom.
	StripeFrom uint64
	// CopyRate bounds what this node sends to fill copies elsewhere, in bytes a second; 0 =
	// no bound.
	CopyRate int64
	// SnapshotEvery is how often this node's copies are written to Deps.Snapshots, 0 = at
	// the end and when asked for.
	SnapshotEvery time.Duration
	// Bounded: the index has a memory limit, and readers are asked for room (rule N8).
	Bounded bool
	Logger  *slog.Logger // nil = discard

	// Broken are rules to switch off, for simulations that must be able to fail: "link.",
	// "owner.", "fanout.", "raftlog." or "search." and the name of a mutant of that package.
	Broken []string
}

// breakRules switches off what Broken names of a package, by its Config's Break.
func (c *Config) breakRules(pkg string, off func(rule string) bool) error {
	for _, name := range c.Broken {
		if rule, ok := strings.CutPrefix(name, pkg+"."); ok && !off(rule) {
			return fmt.Errorf("member: no rule %q can be switched off", name)
		}
	}
	return nil
}

// Gossip is package gossip as far as a member needs it.
type Gossip interface {
	Peers() []gossip.Peer
	// Watch delivers when Peers may have changed; every call gives a channel of its own.
	Watch() <-chan struct{}
	Meta() gossip.Meta
	SetMeta(gossip.Meta) error
	// Leave tells the others that this process ends. It may be called more than once.
	Leave(timeout time.Duration) error
}

// Deps is what a member works with. All but Snapshots and LowSpace are required.
type Deps struct {
	Links   transport.MeshNetwork // between nodes
	Network transport.Network     // to engines
	Raft    raft.Transport
	Stores  raftlog.Stores
	Gossip  Gossip
	// OpenIndex opens the index with the fault handler of the member, which closes it at
	// the end of Run.
	OpenIndex func(onFault indexer.FaultHandler) (indexer.Index, error)
	// Snapshots is where the snapshot of this node's copies is; nil = none is kept.
	Snapshots snapshot.Folder
	// LowSpace reports that the disk of the log is nearly full; nil = never.
	LowSpace func() bool
}

// peers implements control.Gossip.
type peers struct {
	g       Gossip
	changed <-chan struct{}
}

func (p peers) Peers() []gossip.Peer     { return p.g.Peers() }
func (p peers) Changed() <-chan struct{} { return p.changed }
