package local

import (
	"context"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// DrainWorker makes a worker unroutable, or undoes that. It returns when this node's view has the
// change.
func (n *Node) DrainWorker(ctx context.Context, d catalog.Drain) error {
	_, err := n.propose(ctx, state.Command{DrainWorker: &d})
	return err
}
