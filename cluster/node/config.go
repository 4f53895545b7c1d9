// Package node assembles a kvcluster process from its parts: engine sockets, index, Raft log, gossip, links
// between nodes and the HTTP server. It is the only package that knows all of them.
//
// Run starts a standalone node or, with Config.Cluster, a cluster member. A member opens its data directory
// and HTTP port, chooses its addresses, starts gossip, joins or bootstraps a cluster, and then runs
// member.Member. Until the member serves, startup supplies the status that the HTTP port reports.
//
// An HTTP request goes from router/server to backend (standalone) or clusterBackend (member). They translate it
// into calls on the cluster packages: reads go to the index or to cluster/search, changes to the Raft log, and
// requests about another node's streams to that node by RPC.
//
// The server calls the backends concurrently. They have no lock of their own: each cache and the prompt sampler
// has a mutex, and all other shared state is atomic or immutable.
package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/cluster/node/keyring"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/zmq"
)

// Config configures a node.
type Config struct {
	// MemoryBudget is for the whole process, in bytes; 0 = the container's or the machine's memory.
	MemoryBudget uint64

	Name       string
	Version    string
	Partitions uint32
	Router     server.Config
	Ingest     stream.Config
	ZMQ        zmq.Config
	Index      IndexConfig
	// Cluster makes the node a cluster member with a Raft log on disk; nil = standalone.
	Cluster *ClusterConfig
	// Workers are registered at startup.
	Workers []catalog.Registration
	// MinWorkers is the number of workers that must be registered before the node is ready.
	MinWorkers int
	// AdaptThreads lets the node lower the GOMAXPROCS of its process; see resources.AdaptThreads.
	AdaptThreads bool
	// DynamoRecoveryPort is where Dynamo's workers send recovered events; 0 = chosen automatically.
	DynamoRecoveryPort uint16
	// OnMemberPort, if set, is called once a member's HTTP port is open. Router.OnListen follows when the
	// member serves, which may have to wait for other nodes.
	OnMemberPort func(net.Addr)
	// OnStoredWorkers, if set, is called before OnMemberPort with the catalog in the member's Raft log, which no quorum
	// has confirmed. It is not called if the log has none.
	OnStoredWorkers func(*catalog.View)
	// WrapIndex and WrapNetwork, if set, wrap the index and the engine network. Tests use them to inject
	// faults and check that these are detected.
	WrapIndex   func(indexer.Index) indexer.Index
	WrapNetwork func(transport.Network) transport.Network
}

// Default ports for gossip, Raft and the links between nodes.
const (
	DefaultGossipPort = "7946"
	defaultRaftPort   = "7947"
	defaultLinkPort   = "7948"
)

// defaultReplicas is the default number of owners of a partition.
const defaultReplicas = 2

// ClusterConfig configures a cluster member. Gossip, Raft and Link are host:port addresses. For "",
// addressPlan picks the saved address, the default port or a free port.
type ClusterConfig struct {
	Data                     string // data directory
	Label                    string // cluster name (--cluster)
	Host                     string // host to listen on; "" = the local address on the route to the seeds
	Advertise                string // host that other nodes connect to; "" = the one listened on
	Gossip, Raft, Link       string
	Seeds                    []string // gossip addresses of members; empty = bootstrap, or resume from Data
	InitialMembers           bool     // Seeds are the cluster's initial members: see joinOrBootstrap
	Machine                  string   // "" = detect it
	Zone                     string
	Weight                   float64
	Replicas                 int
	RefuseStale              bool          // fail reads without a lease instead of marking them stale
	QueryDeadline            time.Duration // for RPCs to other nodes; 0 = the default of package search
	Grace                    time.Duration // how long a dead node keeps its replicas
	StripeFrom               uint64        // blocks; see member.Config
	ResyncRate               int64         // limit on outgoing resync traffic, in bytes per second; 0 = unlimited
	SnapshotEvery            time.Duration // 0 = only at shutdown and on request
	Detection                time.Duration // typical time to detect a dead node; 0 = the default of package gossip
	DrainTimeout, DrainDelay time.Duration // see member.Config
	RemoveAfter              time.Duration // how long a dead node stays a member; 0 = forever
	// At shutdown the node leaves the cluster, within LeaveTimeout, if LeaveOnShutdown is set or ScaledAway, which
	// may be nil, returns true.
	LeaveOnShutdown bool
	ScaledAway      func(context.Context) bool
	LeaveTimeout    time.Duration
	// Keys authenticate and encrypt all traffic between nodes; nil = none.
	Keys *keyring.Keyring
	// Insecure lets the node listen beyond loopback without Keys.
	Insecure bool
	// MaxProtocol caps the protocol version that this node announces; 0 = member.MaxProtocol.
	MaxProtocol int
	// The lease duration and timeouts, for tests; 0 = the defaults of the packages that use them.
	TServe, LinkTimeout, Heartbeat time.Duration

	portOffset int // added to the default ports; see Config.PerSocket
}

// minDetection corresponds to a gossip probe interval of 120 ms. With a shorter one, a process pause or a
// scheduling delay is mistaken for a failure.
const minDetection = 500 * time.Millisecond

// maxLabel is gossip's limit on the cluster name, in bytes. maxZone leaves space for the rest of a node's
// metadata in one gossip packet.
const (
	maxLabel = 64
	maxZone  = 100
)

func (c *ClusterConfig) validate() error {
	var errs []error
	if c.Label == "" || len(c.Label) > maxLabel {
		errs = append(errs, fmt.Errorf("the name of the cluster has %d bytes, must be 1 to %d", len(c.Label), maxLabel))
	}
	if len(c.Zone) > maxZone {
		errs = append(errs, fmt.Errorf("the zone has %d bytes, at most %d", len(c.Zone), maxZone))
	}
	for _, seed := range c.Seeds {
		if host, port, err := net.SplitHostPort(seed); err != nil || host == "" {
			errs = append(errs, fmt.Errorf("invalid seed address %q: expected host or host:port", seed))
		} else if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			errs = append(errs, fmt.Errorf("invalid seed address %q: port %q must be 1 to 65535", seed, port))
		}
	}
	for flag, host := range map[string]string{"host": c.Host, "advertise": c.Advertise} {
		if _, notIP := netip.ParseAddr(bareHost(host)); notIP != nil && strings.ContainsAny(host, ":/, ") {
			errs = append(errs, fmt.Errorf("invalid --%s %q: expected an IP address or a host name, without a port", flag, host))
		}
	}
	if isWildcard(bareHost(c.Advertise)) {
		errs = append(errs, fmt.Errorf("invalid --advertise %q: expected an address that other nodes can connect to", c.Advertise))
	}
	if c.Weight <= 0 || c.Weight > 1000 {
		errs = append(errs, fmt.Errorf("weight is %g, must be above 0 and at most 1000", c.Weight))
	}
	if c.Replicas < 1 || c.Replicas > state.MaxReplicas {
		errs = append(errs, fmt.Errorf("replicas is %d, must be 1 to %d", c.Replicas, state.MaxReplicas))
	}
	if c.SnapshotEvery < 0 || c.SnapshotEvery > 0 && c.SnapshotEvery < time.Second {
		errs = append(errs, fmt.Errorf("a snapshot every %v, must be 0 (never) or at least 1s", c.SnapshotEvery))
	}
	if c.QueryDeadline != 0 && c.QueryDeadline < time.Millisecond {
		errs = append(errs, fmt.Errorf("query deadline is %v, must be at least 1ms", c.QueryDeadline))
	}
	if c.Detection != 0 && c.Detection < minDetection {
		errs = append(errs, fmt.Errorf("--detection is %v, must be at least %v to tolerate scheduling pauses", c.Detection, minDetection))
	}
	if c.DrainTimeout < 0 || c.DrainDelay < 0 || c.DrainTimeout > 0 && c.DrainDelay > c.DrainTimeout {
		errs = append(errs, fmt.Errorf("--drain-delay is %v and --drain-timeout is %v: neither may be negative, and the delay must fit in the timeout", c.DrainDelay, c.DrainTimeout))
	}
	if p := c.MaxProtocol; p != 0 && (p < member.Protocol || p > member.MaxProtocol) {
		errs = append(errs, fmt.Errorf("invalid --max-protocol %d: this release supports protocol %s, so correct or remove the flag; if the cluster runs a protocol before %d, %s",
			p, gossip.FormatProtocols(member.Protocol, member.MaxProtocol), member.Protocol, gossip.OldClusterRemedy))
	}
	if c.RemoveAfter < 0 {
		errs = append(errs, fmt.Errorf("--remove-after is %v, must be positive, or 0 for never", c.RemoveAfter))
	}
	if c.LeaveTimeout < 0 || c.LeaveTimeout == 0 && c.LeaveOnShutdown {
		errs = append(errs, fmt.Errorf("--leave-timeout is %v, must be above 0", c.LeaveTimeout))
	}
	if c.Grace < 0 {
		errs = append(errs, fmt.Errorf("grace period is %v", c.Grace))
	}
	for flag, addr := range map[string]string{"gossip": c.Gossip, "raft": c.Raft, "link": c.Link} {
		if addr == "" {
			continue
		}
		if _, port, err := net.SplitHostPort(addr); err != nil {
			errs = append(errs, fmt.Errorf("--%s: %q is not host:port", flag, addr))
		} else if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			errs = append(errs, fmt.Errorf("--%s: invalid port %q: expected 0 to 65535", flag, port))
		}
	}
	return errors.Join(errs...)
}

// IndexConfig sets the index's CPU and memory resources.
type IndexConfig struct {
	Lanes       int    // 0 = chosen automatically
	CPUs        string // cores for lanes as in taskset ("2-5,8"); "" = not pinned
	NUMANode    int    // lanes are pinned to its cores, and Config.Place binds the process to it; -1 = none
	MemoryLimit uint64 // bytes for blocks; 0 = unlimited
}

// Defaults returns the default configuration of a standalone node.
func Defaults() Config {
	return Config{Name: "node", Partitions: shard.DefaultPartitions, Index: IndexConfig{NUMANode: -1}}
}

// The smallest accepted memory limit and budget, in bytes. An empty node needs about half of that budget.
const minMemoryLimit, minMemoryBudget = 1 << 20, 128 << 20

// Validate returns all configuration errors, joined.
func (c Config) Validate() error {
	var errs []error
	if c.Name == "" {
		errs = append(errs, errors.New("node name is empty"))
	}
	if c.Partitions == 0 || c.Partitions > 1<<16 {
		errs = append(errs, fmt.Errorf("partitions is %d, must be 1 to 65536", c.Partitions))
	}
	if c.Index.Lanes < 0 || c.Index.Lanes > 256 {
		errs = append(errs, fmt.Errorf("lanes is %d, must be 1 to 256, or 0 for automatic", c.Index.Lanes))
	}
	if m := c.Index.MemoryLimit; m > 0 && m < minMemoryLimit {
		errs = append(errs, fmt.Errorf("a memory limit of %d bytes is too small: add a unit, as in 24G", m))
	}
	if m := c.MemoryBudget; m > 0 && m < minMemoryBudget {
		errs = append(errs, fmt.Errorf("a memory budget of %d bytes is too small: give at least 128M, with a unit", m))
	}
	if c.MinWorkers < 0 {
		errs = append(errs, fmt.Errorf("minimum of workers is %d", c.MinWorkers))
	}
	if c.Cluster != nil {
		errs = append(errs, c.Cluster.validate(), transport.CheckNodeName(c.Name))
		if strings.Contains(c.Name, "/") {
			errs = append(errs, fmt.Errorf("invalid node name %q: remove the slash", c.Name))
		}
	}
	seen := map[string]bool{}
	for _, r := range c.Workers {
		if r.Worker == "" || r.Group.Model == "" || r.BlockSize == 0 || r.Endpoint == "" {
			errs = append(errs, fmt.Errorf("worker %q needs an id, a model name, a block size above 0 and an address", r.Worker))
		}
		key := fmt.Sprintf("%s rank %d", r.Worker, r.Rank)
		if seen[key] {
			errs = append(errs, fmt.Errorf("worker %s is given twice", key))
		}
		seen[key] = true
	}
	if _, err := parseCPUs(c.Index.CPUs); err != nil {
		errs = append(errs, err)
	}
	in := c.Ingest
	in.Layout = shard.Layout{Partitions: max(1, c.Partitions)}
	return errors.Join(append(errs, in.Validate(), c.Router.Validate(), c.ZMQ.Validate())...)
}
