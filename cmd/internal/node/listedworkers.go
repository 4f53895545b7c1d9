package node

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/kvcluster/kvcluster/cmd/internal/node/maintainers"
	"github.com/kvcluster/kvcluster/router"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// registerWorkers makes the cluster follow a member's --workers, and retries while it is unavailable. A
// rejected registration is only logged: the node already owns partitions and must keep running.
func registerWorkers(ctx context.Context, cluster router.CompleteCluster, cfg Config, logger *slog.Logger) error {
	if len(cfg.Workers) == 0 {
		return nil
	}
	name := maintainers.Name("node", cfg.Name)
	listed := map[catalog.Registration]bool{}
	for _, r := range cfg.Workers {
		listed[r] = true
	}
	for _, w := range cluster.View().Workers() {
		for _, r := range registeredRanks(w) {
			rest, maintained := maintainers.Without(r.Maintainers, name)
			if !maintained || listed[r.WithoutPoolFields().WithoutProtocol15()] {
				continue
			}
			if err := persist(ctx, func(ctx context.Context) error { return release(ctx, cluster, r, rest) }); err != nil {
				logger.Error("cannot release a rank that has left --workers; run kvcluster unregister", "worker", r.Instance, "rank", r.Rank, "error", err)
			} else if rest == "" {
				logger.Info("unregistered a rank that has left --workers", "worker", r.Instance, "rank", r.Rank, "endpoint", r.Endpoint)
			}
		}
	}
	for _, r := range cfg.Workers {
		if err := registerListed(ctx, cluster, r, name, logger); err != nil {
			return err
		}
	}
	return nil
}

// release leaves a rank to its other maintainers, or unregisters it if there are none.
func release(ctx context.Context, cluster router.CompleteCluster, r catalog.Registration, others string) error {
	if others == "" {
		return cluster.Unregister(ctx, catalog.Unregistration{Instance: r.Instance, Model: r.Group.Model, Rank: &r.Rank})
	}
	r.Maintainers = others
	return cluster.Register(ctx, r)
}

// registerListed returns an error only if ctx has ended.
func registerListed(ctx context.Context, cluster router.CompleteCluster, r catalog.Registration, name string, logger *slog.Logger) error {
	for {
		w, _ := cluster.View().Worker(r.Instance)
		existing := registeredRanks(w)
		r.Maintainers = name
		if i := slices.IndexFunc(existing, func(e catalog.Registration) bool { return e.Rank == r.Rank }); i >= 0 {
			r.Maintainers = maintainers.With(existing[i].Maintainers, name)
		}
		if slices.Contains(existing, r) {
			return nil
		}
		err := cluster.Register(ctx, r)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case !errors.Is(err, router.ErrUnavailable):
			logger.Error("a worker of --workers is not registered; the cluster refuses it", "worker", r.Instance, "rank", r.Rank, "endpoint", r.Endpoint, "error", err)
			return nil
		}
		logger.Warn("workers are not registered yet; trying again", "worker", r.Instance, "rank", r.Rank, "error", err)
	}
}
