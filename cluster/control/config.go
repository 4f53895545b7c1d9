package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Errors of this package.
var (
	// ErrRemoved means that this process has been removed from the cluster and must stop serving. A new
	// process may use the same data directory, and joins with an empty index.
	ErrRemoved = errors.New("this node was removed from the cluster")
	// ErrLeft wraps ErrRemoved for a member that was removed at the end of a requested leave.
	ErrLeft = fmt.Errorf("it has left: %w", ErrRemoved)
	// ErrRefused means that the cluster does not admit this node. The wrapping error gives the reason.
	ErrRefused = errors.New("refused by the cluster")
	// ErrAlive means that the member is alive, so removing it requires force.
	ErrAlive = errors.New("the member is alive")
	// ErrDead means that the member is dead, so it can be removed but cannot leave.
	ErrDead = errors.New("the member is dead")
	// ErrMajority means that the live voters would have no quorum without the member.
	ErrMajority = errors.New("the remaining nodes would have no quorum")
	// ErrNeeded means that the member holds the only readable replica of some data.
	ErrNeeded = errors.New("the member is needed")
	// ErrNotMember means that no member has the given name.
	ErrNotMember = errors.New("no such member")
	// ErrMayNotBootstrap means that this node must not bootstrap a cluster (see Bootstrap).
	ErrMayNotBootstrap = errors.New("cannot bootstrap a cluster")
)

// CallErrors returns the sentinel errors that keep their identity across RPCs, for link.Config.Errors.
func CallErrors() map[string]error {
	return map[string]error{
		"no-leader":       raftlog.ErrNoLeader,
		"unknown-outcome": raftlog.ErrUnknownOutcome,
		"removed":         ErrRemoved,
		"member-needed":   ErrNeeded,
		"no-quorum-left":  ErrMajority,
	}
}

// DefaultGrace is the default of Config.Grace.
const DefaultGrace = time.Minute

// Config configures a Control. Zero durations select the defaults.
type Config struct {
	// Self is this node's member record. Self.Boot identifies the current process.
	Self state.Member
	// ClusterID is the cluster that this node belongs to. It is empty while a new node joins.
	ClusterID string
	// MaxProtocol is the highest protocol version that this node supports. Default state.LatestProtocol.
	MaxProtocol int
	// Grace is how long a member must be dead before its replicas are rebuilt elsewhere. The default
	// of 60 s outlasts a restart, and limits the exposure to a second failure.
	Grace time.Duration
	// RemoveAfter is how long a member must be dead before the leader removes it. 0 means never.
	RemoveAfter time.Duration
	// StartGrace is how long after startup a node assumes that members not yet seen in gossip are
	// alive. The default of 10 s is slightly longer than joining gossip takes.
	StartGrace time.Duration
	// StuckAfter is how long a member that is alive in gossip must fail health checks to count as dead,
	// and how long it must then pass them to recover. The default of 5 s is longer than an election or
	// a short pause, and shorter than an operator's reaction time. The times of a quarantine are multiples of it.
	StuckAfter time.Duration
	// Settle is how long rebalancing of replicas waits after a new member is admitted. Default 2 s.
	Settle time.Duration
	// DrainDelay is the minimum time between the start of a member's leave and its removal. Default 0.
	DrainDelay time.Duration
	// Tick is the interval at which the leader runs its duties if no event wakes it. Default 200 ms.
	Tick time.Duration
	// WeighEvery is how often the leader compares measured weights with the layout. Default 3 s.
	WeighEvery time.Duration
	// MaxMoves limits the replicas that are built concurrently, unless nearly all are empty.
	// Default plan.DefaultMaxMoves.
	MaxMoves int
	Logger   *slog.Logger
}

func (c *Config) applyDefaults() {
	c.Grace = cmp.Or(c.Grace, DefaultGrace)
	c.StartGrace = cmp.Or(c.StartGrace, 10*time.Second)
	c.StuckAfter = cmp.Or(c.StuckAfter, 5*time.Second)
	c.Settle = cmp.Or(c.Settle, 2*time.Second)
	c.Tick = cmp.Or(c.Tick, 200*time.Millisecond)
	c.WeighEvery = cmp.Or(c.WeighEvery, weighEvery)
	c.MaxProtocol = cmp.Or(c.MaxProtocol, state.LatestProtocol)
	if c.MaxMoves == 0 {
		c.MaxMoves = plan.DefaultMaxMoves
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
}

// Validate returns all errors in the configuration.
func (c Config) Validate() error {
	var errs []error
	identified := c.Self.Name != "" && c.Self.ServerID != "" && c.Self.Boot != 0
	if !identified || c.Self.Raft == "" {
		errs = append(errs, fmt.Errorf("control: a node needs a name, a server id, a boot id and a raft address (%q, %q, %d, %q)",
			c.Self.Name, c.Self.ServerID, c.Self.Boot, c.Self.Raft))
	}
	if min(c.Grace, c.StartGrace, c.StuckAfter, c.Settle, c.Tick) < 0 || c.MaxMoves < 0 {
		errs = append(errs, fmt.Errorf("control: negative: grace %v, start grace %v, stuck after %v, settle %v, tick %v, moves %d",
			c.Grace, c.StartGrace, c.StuckAfter, c.Settle, c.Tick, c.MaxMoves))
	}
	return errors.Join(errs...)
}

// Gossip provides liveness hints. *gossip.Gossip implements it.
type Gossip interface {
	// Peers returns all nodes that gossip knows, including dead ones.
	Peers() []gossip.Peer
	// Watch returns a new channel that signals when the result of Peers may have changed. Signals are coalesced.
	Watch() <-chan struct{}
}

// Calls is the RPC interface of a link.Hub.
type Calls interface {
	Call(ctx context.Context, peer, method string, req []byte) ([]byte, error)
	Handle(method string, fn link.CallHandler)
}

// Node describes this node's disk, index and links.
type Node interface {
	// LowSpace reports that the disk of the log is nearly full.
	LowSpace() bool
	// Stalled names a local lane or event loop that makes no progress, or returns "".
	Stalled() string
	// Unreached names the members that a failover to this node would wait for.
	Unreached() []string
	// Relay returns the node that forwards link messages to a member, or "".
	Relay(member string) string
}

// Pressure describes the load of this node and its peers.
type Pressure interface {
	// Intake describes the streams that this node ingests.
	Intake() Intake
	// Behind returns why this node is behind at this moment, or "".
	Behind() string
	// UnderPressure reports whether this node is under pressure, so that it accuses no member.
	UnderPressure() bool
	// Slow reports whether a member still sends, and its or this node's pressure explains late responses.
	Slow(member string) bool
	// Adopting reports whether a member is receiving the blocks of streams that move to it.
	Adopting(member string) bool
	// Cause returns why a member has said that it is behind, or "". That arrives even if the member misses RPCs.
	Cause(member string) string
}

// Sizes has the latest measurements of the cluster's data. Its methods do not block.
type Sizes interface {
	// Weights returns the weight of every partition. While it returns nil, nothing is rebalanced.
	Weights() []float64
	// Loads returns the load of every stripe, measured with Weights. While it returns nil, nothing is striped.
	Loads() *plan.Loads
	// Headroom returns the members' memory. While it returns nil, memory limits no move.
	Headroom() *plan.Headroom
}

// Deps holds the dependencies of a Control. All are required.
type Deps struct {
	Log      *raftlog.Log
	Gossip   Gossip
	Calls    Calls
	Node     Node
	Pressure Pressure
	Sizes    Sizes
}
