package node

import "context"

// Replicas implements server.Cluster.
func (b *clusterBackend) Replicas() int { return b.node.View().Cluster.Replicas }

// SetReplicas implements server.Cluster.
func (b *clusterBackend) SetReplicas(ctx context.Context, n int) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return memberError(b.m.Control().SetReplicas(ctx, n)) })
}
