package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A worker cannot change its model or block size, so it is unregistered and registered again. A stand-in
// (api.UnindexedGroup) holds its settings and drains meanwhile, so that a crash between two steps loses nothing.
// The stand-in stays while the model's other workers have another block size, and routers serve it without scores.
// Otherwise the engines of a fleet that changes its block size would each wait for the others.

// rankEditor is the part of a node that changes the catalog.
type rankEditor interface {
	View() *catalog.View
	Register(ctx context.Context, r catalog.Registration) error
	Replace(ctx context.Context, r catalog.Registration, incarnation uint64) error
	Unregister(ctx context.Context, u catalog.Unregistration) error
	DrainWorker(ctx context.Context, d catalog.Drain) error
}

// isStandIn ignores the endpoint, which a node of release 1.2 replaces with the engine's.
func isStandIn(r catalog.Registration) bool {
	return strings.HasSuffix(r.Worker, api.StandInSuffix) && strings.HasSuffix(r.Group.RoutingGroup, api.UnindexedGroup(""))
}

func standInFor(r catalog.Registration, reason string) catalog.Registration {
	r.Endpoint = api.UnindexedEndpoint + r.Worker
	r.ReplayEndpoint = ""
	r.Topic = ""
	r.Rank = 0
	r.Worker += api.StandInSuffix
	r.Group.RoutingGroup = api.UnindexedGroup(r.Group.RoutingGroup)
	r.BlockSize = 1
	r.UnindexedReason = reason
	return r
}

// indexedFor returns r, or the registration for which it stands in. The block size of that one is unknown.
func indexedFor(r catalog.Registration) catalog.Registration {
	if isStandIn(r) {
		r.Worker = strings.TrimSuffix(r.Worker, api.StandInSuffix)
		r.Group.RoutingGroup = strings.TrimSuffix(r.Group.RoutingGroup, api.UnindexedGroup(""))
		r.BlockSize = 0
		r.UnindexedReason = ""
	}
	return r
}

// changeWorker gives the wanted ranks to w, or to the worker for which w stands in. After an error, the next call for
// either of them continues.
func changeWorker(ctx context.Context, cluster rankEditor, w catalog.Worker, wanted []catalog.Registration) error {
	first := wanted[0]
	old, exists := cluster.View().Worker(first.Worker)
	inPlace := exists && old.Group.Key == first.Group && old.Group.BlockSize == first.BlockSize
	switch standsIn := isStandIn(w.Ranks[0].Registration); {
	case inPlace && standsIn:
		return handOver(ctx, cluster, w, old.Name)
	case inPlace:
		return changeRanks(ctx, cluster, first.Worker, wanted)
	case exists && standsIn: // the worker's own check continues
		return nil
	}
	standIn, err := keepStandIn(ctx, cluster, w, first)
	if err != nil {
		return err
	}
	if exists {
		if err := handOver(ctx, cluster, old, standIn.Name); err != nil {
			return err
		}
	}
	if whyUnindexed(cluster.View(), first) != "" {
		return nil
	}
	if err := cluster.Register(ctx, first); err != nil {
		return err
	}
	standIn, _ = cluster.View().Worker(standIn.Name) // with the drains
	return cmp.Or(handOver(ctx, cluster, standIn, first.Worker), changeRanks(ctx, cluster, first.Worker, wanted))
}

// keepStandIn registers the stand-in of the rank r, which is wanted for w, unless it exists. A stand-in cannot change
// its model either. While it has the wrong one, routers go by the engine's own list.
func keepStandIn(ctx context.Context, cluster rankEditor, w catalog.Worker, r catalog.Registration) (catalog.Worker, error) {
	standIn := standInFor(r, cmp.Or(whyUnindexed(cluster.View(), r), "its engine has changed, and is being registered again"))
	if existing, ok := cluster.View().Worker(standIn.Worker); ok {
		return existing, nil
	}
	if isStandIn(w.Ranks[0].Registration) {
		return w, fmt.Errorf("%w: the stand-in %s was unregistered", catalog.ErrNotFound, w.Name)
	}
	return catalog.Worker{Name: standIn.Worker}, cluster.Register(ctx, standIn)
}

// whyUnindexed returns why the index cannot take a rank, or "".
func whyUnindexed(v *catalog.View, r catalog.Registration) string {
	if r.BlockSize == 0 {
		return "it does not report its block size; run kvcluster register URL --block-size N"
	}
	differs := func(w catalog.Worker) bool {
		return w.Name != r.Worker && w.Group.Key == r.Group && w.Group.BlockSize != r.BlockSize
	}
	if slices.ContainsFunc(v.Workers(), differs) {
		return fmt.Sprintf("its blocks have %d tokens; it gets scores once the model's workers with another block size are gone", r.BlockSize)
	}
	return ""
}

// handOver gives the drains of a worker to its successor, and unregisters it. Another node may have done both.
func handOver(ctx context.Context, cluster rankEditor, w catalog.Worker, successor string) error {
	if len(w.Ranks) == 0 {
		return nil
	}
	if w.Drainers != 0 {
		if err := cluster.DrainWorker(ctx, catalog.Drain{Worker: successor, By: w.Drainers}); err != nil {
			return err
		}
	}
	err := cluster.Unregister(ctx, catalog.Unregistration{Worker: w.Name, Model: w.Group.Key.Model})
	if errors.Is(err, catalog.ErrNotFound) {
		return nil
	}
	return err
}

// changeRanks gives a worker the wanted ranks. No step removes a rank that is wanted, so a crash or a refusal loses
// none, and the next check continues from there.
func changeRanks(ctx context.Context, cluster rankEditor, worker string, wanted []catalog.Registration) error {
	var errs []error
	// A rank can take another's port only after that one has moved, so a pass may complete only one of them.
	for range len(wanted) + 1 {
		errs = nil
		changed := false
		record := func(err error) {
			errs = append(errs, err)
			changed = changed || err == nil
		}
		now, exists := cluster.View().Worker(worker)
		if !exists || !isFollowed(now) { // an operator has removed it
			return nil
		}
		for _, r := range wanted {
			old, exists := findRank(now, r.Rank)
			if exists { // ranks on several hosts have several addresses
				r.PullAddress = old.PullAddress
			}
			switch {
			case exists && sourceOf(old.Registration) != sourceOf(r):
				record(cluster.Replace(ctx, r, old.Incarnation))
			case exists && (old.Discovered || amends(r, old.Registration)):
				record(cluster.Register(ctx, r))
			case !exists && usesEndpoint(now, r.Endpoint):
				errs = append(errs, fmt.Errorf("rank %d has the endpoint %s of another rank", r.Rank, r.Endpoint))
			case !exists:
				record(cluster.Register(ctx, r))
			}
		}
		for _, old := range registeredRanks(now) {
			isWanted := slices.ContainsFunc(wanted, func(r catalog.Registration) bool { return r.Rank == old.Rank })
			if now, _ := cluster.View().Worker(worker); !isWanted && len(registeredRanks(now)) > 1 {
				record(unregisterRank(ctx, cluster, old))
			}
		}
		if !changed {
			break
		}
	}
	return errors.Join(errs...)
}

// amends reports whether r says something new about a rank's engine, which a registration changes in place.
func amends(r, old catalog.Registration) bool {
	r, err := r.Over(old)
	sameCache := r.Capacity == old.Capacity && r.UntrackedGroups == old.UntrackedGroups
	return err == nil && !(sameCache && r.ModelPath == old.ModelPath && r.Maintainers == old.Maintainers)
}

func sourceOf(r catalog.Registration) engineapi.Source {
	return engineapi.Source{Rank: r.Rank, Endpoint: r.Endpoint, Replay: r.ReplayEndpoint, Topic: r.Topic}
}

func findRank(w catalog.Worker, rank uint32) (catalog.Rank, bool) {
	i := slices.IndexFunc(w.Ranks, func(r catalog.Rank) bool { return r.Rank == rank })
	if i < 0 {
		return catalog.Rank{}, false
	}
	return w.Ranks[i], true
}

func usesEndpoint(w catalog.Worker, endpoint string) bool {
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool { return r.Endpoint == endpoint })
}

func registeredRanks(w catalog.Worker) (ranks []catalog.Registration) {
	for _, r := range w.Ranks {
		if !r.Discovered {
			ranks = append(ranks, r.Registration)
		}
	}
	return ranks
}
