package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/router/discovery"
)

// clusterFlags make a node a cluster member. Without a data directory it is standalone.
type clusterFlags struct {
	Data          string        `help:"Data directory for Raft state and index snapshots. With an empty directory and no --seeds, serve bootstraps a new cluster. Default for join: kvcluster-data/NAME." type:"path" group:"cluster"`
	Cluster       string        `help:"Cluster name. Must be the same on all nodes." default:"kvcluster" group:"cluster"`
	Seeds         []string      `help:"Gossip addresses of the initial nodes, host or host:port (default port 7946). Use the same list on every node. Bootstrap waits for all of them. For join: additional nodes to contact." placeholder:"ADDRESS" group:"cluster"`
	Host          string        `help:"Address to listen on for other nodes. Default: the local address on the route to the seeds, or loopback without seeds." default:"" group:"cluster"`
	Advertise     string        `help:"IP address or host name that other nodes connect to, if it differs from --host (NAT, container ports). Ports stay the same. With it, --host defaults to all interfaces." default:"" group:"cluster"`
	Gossip        string        `help:"Gossip address, host:port. Default: --host with port 7946; without --host, the previous address. join picks a free port if needed." default:"" group:"cluster"`
	Raft          string        `help:"Raft address, host:port. Default: as for --gossip, with port 7947." default:"" group:"cluster"`
	Link          string        `help:"Address for replication and queries between nodes, host:port. Default: as for --gossip, with port 7948." default:"" group:"cluster"`
	Zone          string        `help:"Failure zone. Replicas are placed in different zones where possible." default:"" group:"cluster"`
	Machine       string        `help:"Name of this machine; case is ignored. Replicas are placed on different machines where possible. Default: detected." default:"" group:"cluster"`
	Weight        float64       `help:"Share of partitions and streams relative to other nodes." default:"1" group:"cluster"`
	Replicas      int           `help:"Replication factor at bootstrap. Change it later with kvcluster replicas." default:"2" group:"cluster"`
	QueryDeadline time.Duration `help:"Total time that a query waits for other nodes. The response is marked partial if data is still missing." default:"100ms" group:"cluster"`
	StaleReads    string        `help:"Action when this node cannot confirm that its shard map is current: mark the response stale, or refuse with HTTP 503." enum:"mark,refuse" default:"mark" group:"cluster"`
	Detection     time.Duration `help:"Typical time to detect an unresponsive node and start failover. A process exit is detected immediately. Keep it above the longest expected pause, and equal on all nodes." default:"1.7s" group:"cluster"`
	Grace         time.Duration `help:"Delay before a dead node's replicas are rebuilt on other nodes." default:"60s" group:"cluster"`
	RemoveAfter   time.Duration `help:"Delay before a dead node is removed from the cluster, and no less than --grace; 0 = never. Keep it equal on all nodes." default:"1h" group:"cluster"`
	DrainTimeout  time.Duration `help:"Longest wait without progress at shutdown, while other nodes take over this node's streams, and its vote and last replicas; 0 = exit without a handover." default:"15s" group:"cluster"`
	DrainDelay    time.Duration `help:"Shortest time that this node keeps serving after /ready fails at shutdown or leave. Set it above the clients' readiness polling interval, and equal on all nodes." default:"2s" group:"cluster"`

	LeaveOnShutdown bool          `help:"Leave the cluster at shutdown, as kvcluster leave does. For nodes that do not return." group:"cluster"`
	StatefulSet     string        `help:"Kubernetes StatefulSet of this pod, whose name must be --name. The node leaves at shutdown if the set was scaled below it. It needs permission to get statefulsets/scale." placeholder:"NAME" group:"cluster"`
	LeaveTimeout    time.Duration `help:"Longest wait at shutdown for a leave. The drain follows if it is incomplete." default:"5m" group:"cluster"`

	CopyRate      string        `help:"Limit outgoing replica resync traffic, in bytes per second (for example 200M). Default: unlimited." default:"" group:"cluster"`
	SnapshotEvery time.Duration `help:"Longest interval between index snapshots, which preserve blocks across a full restart. Fast streams shorten it; 0 = only at shutdown and on request." default:"5m" group:"cluster"`
	StripeFrom    uint64        `help:"Held blocks below which a hot partition is not striped over more nodes. Keep it equal on all nodes." default:"50000" placeholder:"BLOCKS" group:"cluster"`
	MaxProtocol   int           `help:"Highest node protocol version to announce. Set it to the cluster's current version to keep a rollback possible; 0 = the latest." default:"0" placeholder:"VERSION" group:"cluster"`
}

// apply sets cfg.Cluster from the flags. join is the seed of the join command, or "" for serve.
func (f *clusterFlags) apply(cfg *node.Config, join string) error {
	var seeds []string
	for _, s := range append([]string{join}, f.Seeds...) {
		if s = strings.TrimSpace(s); s != "" {
			seeds = append(seeds, withPort(s))
		}
	}
	if f.Data == "" {
		if len(seeds) > 0 {
			return errors.New("--data is required for a node of a cluster")
		}
		return nil
	}
	c := &node.ClusterConfig{
		Data: f.Data, Label: f.Cluster, Host: f.Host, Advertise: f.Advertise, Gossip: f.Gossip, Raft: f.Raft, Link: f.Link, MaxProtocol: f.MaxProtocol,
		Zone: f.Zone, Machine: f.Machine, Weight: f.Weight, Replicas: f.Replicas, RefuseStale: f.StaleReads == "refuse", QueryDeadline: f.QueryDeadline, Grace: f.Grace,
		Seeds: seeds, InitialMembers: join == "" && len(seeds) > 0, SnapshotEvery: f.SnapshotEvery, Detection: f.Detection, StripeFrom: f.StripeFrom,
		DrainTimeout: f.DrainTimeout, DrainDelay: f.DrainDelay, RemoveAfter: f.RemoveAfter, LeaveOnShutdown: f.LeaveOnShutdown, LeaveTimeout: f.LeaveTimeout,
	}
	rate, err := parseSize(f.CopyRate)
	if err != nil {
		return fmt.Errorf("--copy-rate: %w", err)
	}
	c.ResyncRate = int64(min(rate, math.MaxInt64))
	cfg.Cluster = c
	return nil
}

// withPort adds the default gossip port to an address that has none.
func withPort(addr string) string {
	if _, _, err := net.SplitHostPort(addr); err != nil {
		return net.JoinHostPort(strings.Trim(addr, "[]"), node.DefaultGossipPort)
	}
	return addr
}

// joinCmd is serve with a seed.
type joinCmd struct {
	Seed string `arg:"" help:"Gossip address of any member, host or host:port (default port 7946)."`
	serveCmd
}

// Help shows common invocations.
func (joinCmd) Help() string {
	return `The cluster rebalances partitions and streams onto the new node. The flags are those of serve.
Ctrl-C during the first rebalance rolls the join back. After that, a stopped node remains a
member and resumes when restarted with the same --data.

Examples:
  kvcluster join 10.0.0.1 --key-file cluster.key
  kvcluster join 10.0.0.1:7946 --key-file cluster.key --listen 0.0.0.0:8090 --data /var/lib/kvcluster --zone b
  kvcluster join 127.0.0.1 --name n2 --listen 127.0.0.1:8091`
}

// Run serves as a member until interrupted.
func (c *joinCmd) Run(a *app) error {
	return c.serveCmd.serve(a, withPort(c.Seed))
}

// scaledAway returns node.ClusterConfig.ScaledAway for the node of a name.
func (f *clusterFlags) scaledAway(name string, log *slog.Logger) (func(context.Context) bool, error) {
	switch {
	case f.LeaveOnShutdown && f.StatefulSet != "":
		return nil, fmt.Errorf("--leave-on-shutdown conflicts with --stateful-set %s; give only one", f.StatefulSet)
	case f.StatefulSet == "":
		return nil, nil
	}
	kube, namespace, err := loadKubeconfig("")
	if err != nil {
		return nil, fmt.Errorf("--stateful-set needs the pod's service account or KUBECONFIG: %w", err)
	}
	kube.UserAgent = "kvcluster/" + version
	pod, err := discovery.NewSetPod(kube, namespace, f.StatefulSet, name)
	if err != nil {
		return nil, fmt.Errorf("--stateful-set: %w", err)
	}
	return func(ctx context.Context) bool {
		away, err := pod.ScaledAway(ctx)
		if err != nil {
			log.Warn("cannot tell whether this pod was scaled away, so it stays a member until --remove-after", "error", err)
		}
		return away
	}, nil
}
