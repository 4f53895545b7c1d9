package control

import (
	"context"
	"crypto/rand"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// BootstrapConfig holds the parameters for bootstrapping a cluster.
type BootstrapConfig struct {
	First      state.Member // this node
	ClusterID  string       // empty selects a random ID
	Partitions uint32
	Replicas   int
	Protocol   int // the cluster's first protocol version
	// Join is set if this node was started to join a cluster. Such a node never bootstraps.
	Join bool
}

// Bootstrap bootstraps a one-node cluster and returns its ID. This node becomes the only voter and member,
// and owns every partition. Bootstrap completes an interrupted bootstrap.
//
// It fails with ErrMayNotBootstrap if f.Join is set, or if gossip shows a node with data, whose cluster
// this node should join. It fails with raftlog.ErrBootstrapped if the data directory belongs to a cluster.
func Bootstrap(ctx context.Context, log *raftlog.Log, gossip Gossip, f BootstrapConfig) (string, error) {
	if f.Join {
		return "", fmt.Errorf("%w: this node was started with join", ErrMayNotBootstrap)
	}
	for _, p := range gossip.Peers() {
		// If the log has been used, its content decides, regardless of the peers.
		if !log.Used() && p.ServerID != f.First.ServerID && p.HasData {
			return "", fmt.Errorf("%w: node %s (%s) already belongs to cluster %s: join it",
				ErrMayNotBootstrap, p.Name, p.Address, p.ClusterID)
		}
	}
	if f.ClusterID == "" {
		f.ClusterID = rand.Text()
	}
	moves := make([]state.Move, f.Partitions)
	for p := range moves {
		moves[p] = state.Move{Partition: uint32(p), To: f.First.Name}
	}
	cluster := state.BootstrapConfig{ClusterID: f.ClusterID, Partitions: f.Partitions, Replicas: f.Replicas}
	err := log.Bootstrap(ctx, raft.ServerAddress(f.First.Raft),
		state.Command{ID: newID(), Bootstrap: &cluster, Protocol: f.Protocol},
		state.Command{ID: newID(), Introduce: &f.First},
		state.Command{ID: newID(), Begin: &state.Begin{Moves: moves}},
	)
	if err != nil {
		return "", err
	}
	return f.ClusterID, nil
}
