package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/server"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// refusal is an entry of --workers that could not be registered.
type refusal struct {
	entry catalog.Registration
	cause error
}

// registerWorkers makes the cluster follow a member's --workers, and retries while it is unavailable. A
// refusal is no error: the node already owns partitions and must keep running.
func registerWorkers(ctx context.Context, cluster rankEditor, cfg Config, logger *slog.Logger) (refusals []refusal, err error) {
	name := catalog.MaintainerName("node", cfg.Name)
	listed := map[catalog.Registration]bool{}
	for _, r := range cfg.Workers {
		listed[r] = true
	}
	for _, w := range cluster.View().Workers() {
		for _, r := range registeredRanks(w) {
			rest, maintained := catalog.WithoutMaintainer(r.Maintainers, name)
			if !maintained || listed[r.Identity()] {
				continue
			}
			if err := release(ctx, cluster, r, rest); ctx.Err() != nil {
				return nil, ctx.Err()
			} else if err != nil {
				logger.Error("cannot release a rank that has left --workers; run kvcluster unregister", "worker", r.Worker, "rank", r.Rank, "error", err)
			} else if rest == "" {
				logger.Info("unregistered a rank that has left --workers", "worker", r.Worker, "rank", r.Rank, "endpoint", r.Endpoint)
			}
		}
	}
	for _, r := range cfg.Workers {
		err := registerListed(ctx, cluster, r, name, logger)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if err != nil && !isRegistered(cluster.View(), r) {
			logger.Error("a worker of --workers is not registered; the cluster refuses it", "worker", r.Worker, "rank", r.Rank, "endpoint", r.Endpoint, "error", err)
			refusals = append(refusals, refusal{r, err})
		}
	}
	return refusals, nil
}

// release leaves a rank to its other maintainers, or unregisters it if there are none. It retries while the cluster is
// unavailable.
func release(ctx context.Context, cluster rankEditor, r catalog.Registration, others string) (err error) {
	r.Maintainers = others
	for {
		if others == "" {
			err = unregisterRank(ctx, cluster, r)
		} else {
			err = cluster.Register(ctx, r)
		}
		if !errors.Is(err, server.ErrUnavailable) || transport.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// unregisterRank removes a rank, and those that only its stream has shown. The worker's other ranks stay.
func unregisterRank(ctx context.Context, cluster rankEditor, r catalog.Registration) error {
	w, _ := cluster.View().Worker(r.Worker)
	u := catalog.Unregistration{Worker: r.Worker, Model: r.Group.Model, Group: &r.Group.RoutingGroup}
	if registered := registeredRanks(w); len(registered) == 1 && registered[0].Rank == r.Rank {
		return cluster.Unregister(ctx, u) // in one step, so that no rank is discovered meanwhile
	}
	var ending []uint32
	for _, other := range w.Ranks {
		if other.Discovered && other.Endpoint == r.Endpoint && other.Topic == r.Topic {
			ending = append(ending, other.Rank)
		}
	}
	for _, rank := range append(ending, r.Rank) {
		u.Rank = &rank
		if err := cluster.Unregister(ctx, u); err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return nil
}

// registerListed retries until the rank is registered or refused, or ctx has ended.
func registerListed(ctx context.Context, cluster rankEditor, r catalog.Registration, name string, logger *slog.Logger) error {
	for {
		w, _ := cluster.View().Worker(r.Worker)
		existing := registeredRanks(w)
		r.Maintainers = name
		if i := slices.IndexFunc(existing, func(e catalog.Registration) bool { return e.Rank == r.Rank }); i >= 0 {
			r.Maintainers = catalog.WithMaintainer(existing[i].Maintainers, name)
		}
		if slices.Contains(existing, r) {
			return nil
		}
		err := cluster.Register(ctx, r)
		if ctx.Err() != nil || !errors.Is(err, server.ErrUnavailable) {
			return err
		}
		logger.Warn("workers are not registered yet; trying again", "worker", r.Worker, "rank", r.Rank, "error", err)
	}
}

// isRegistered reports whether a rank is registered with the settings that --workers can give it.
func isRegistered(v *catalog.View, r catalog.Registration) bool {
	w, _ := v.Worker(r.Worker)
	return slices.ContainsFunc(w.Ranks, func(have catalog.Rank) bool {
		sameIndex := have.Group == r.Group && have.BlockSize == r.BlockSize
		sameStream := have.Endpoint == r.Endpoint && (r.ReplayEndpoint == "" || have.ReplayEndpoint == r.ReplayEndpoint)
		return have.Rank == r.Rank && sameIndex && sameStream
	})
}

// refusedWorkers returns api.Status.RefusedWorkers. It omits the entries that have been registered since.
func (b *backend) refusedWorkers() string {
	all := b.refusals.Load()
	if all == nil {
		return ""
	}
	v := b.View()
	left := slices.DeleteFunc(slices.Clone(*all), func(r refusal) bool { return isRegistered(v, r.entry) })
	if len(left) == 0 {
		return ""
	}
	first := left[0].entry
	text := fmt.Sprintf("worker %s rank %d at %s: %v", first.Worker, first.Rank, first.Endpoint, left[0].cause)
	if len(left) > 1 {
		text += fmt.Sprintf(" (and %d more)", len(left)-1)
	}
	return text
}
