package control

import (
	"context"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// SetReplicas changes the replication factor. The leader then adds or drops replicas.
func (c *Control) SetReplicas(ctx context.Context, n int) error {
	return c.propose(ctx, state.Command{Replicas: &n})
}
