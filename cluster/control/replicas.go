package control

import (
	"context"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// SetReplicas changes the replication factor. The leader then adds or drops replicas.
func (c *Control) SetReplicas(ctx context.Context, n int) error {
	if err := c.View().RequireProtocol(state.Protocol8, "changing the replica count"); err != nil {
		return err
	}
	return c.propose(ctx, state.Command{Replicas: &n})
}
