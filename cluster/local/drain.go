package local

import (
	"context"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// DrainWorker makes a worker unroutable, or undoes that. It returns when this node's view has the
// change. Before the cluster runs protocol 9, the error wraps state.ErrRefused.
func (n *Node) DrainWorker(ctx context.Context, d catalog.Drain) error {
	if err := n.View().RequireProtocol(state.Protocol9, "draining a worker"); err != nil {
		return err
	}
	_, err := n.propose(ctx, state.Command{DrainWorker: &d})
	return err
}
