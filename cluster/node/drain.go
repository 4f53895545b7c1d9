package node

import (
	"context"
	"errors"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// DrainWorker implements server.Cluster.
func (b *backend) DrainWorker(ctx context.Context, d catalog.Drain) error {
	err := b.node.DrainWorker(ctx, d)
	if errors.Is(err, state.ErrRefused) {
		return kindError{catalog.ErrConflict, err}
	}
	return err
}

// DrainWorker implements server.Cluster.
func (b *clusterBackend) DrainWorker(ctx context.Context, d catalog.Drain) error {
	return awaitCommit(ctx, b.m.Control().Quorum, func(ctx context.Context) error { return unavailable(b.backend.DrainWorker(ctx, d)) })
}
