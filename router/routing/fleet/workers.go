package fleet

import (
	"context"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Workers is a version of the workers that the routers of a group serve. It is immutable.
type Workers struct {
	List              []api.Worker
	indexed, standIns *client.WorkerList
}

// ReadWorkers lists a group's workers and its stand-ins, which become unindexed workers of the
// group. It returns last, which may be nil at first, if nothing has changed or with an error.
func ReadWorkers(ctx context.Context, index *client.Client, group string, last *Workers) (*Workers, error) {
	var next Workers
	if last != nil {
		next = *last
	}
	// A stand-in is unregistered after its successor is registered, so this order sees one of them.
	var err error
	next.standIns, err = index.RoutingWorkers(ctx, api.UnindexedGroup(group), next.standIns)
	if err != nil {
		return last, err
	}
	next.indexed, err = index.RoutingWorkers(ctx, group, next.indexed)
	if err != nil {
		return last, err
	}
	if last != nil && next.indexed == last.indexed && next.standIns == last.standIns {
		return last, nil
	}
	next.List = withStandIns(next.indexed.Workers, next.standIns.Workers, group)
	return &next, nil
}

func withStandIns(workers, standIns []api.Worker, group string) []api.Worker {
	if len(standIns) == 0 {
		return workers
	}
	indexed := map[string]bool{}
	for _, w := range workers {
		for _, l := range w.Listeners {
			indexed[l.ServingURL] = indexed[l.ServingURL] || w.Group == group
		}
	}
	workers = slices.Clip(workers)
	for _, w := range standIns {
		if l := w.Listeners["0"]; w.Group == api.UnindexedGroup(group) && !indexed[l.ServingURL] {
			l.Status = StatusUnindexed
			w.Group = group
			w.BlockSize = 0
			w.Listeners = map[string]api.Listener{"0": l}
			workers = append(workers, w)
		}
	}
	return workers
}
