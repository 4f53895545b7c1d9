package fleetbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	fleetClients = 8 // that register and unregister at the same time
	// waveBlocks bounds the blocks that the nodes replay at once. Small caches all fit in one wave.
	waveBlocks = 4 << 20
	// rolloutStep is the least time in which each client replaces one engine. Without it, the clients would fill the machine.
	rolloutStep = 400 * time.Millisecond
)

// register lasts until every worker's history has been replayed.
func (r *fleetRun) register(ctx context.Context) (err error) {
	if r.cfg.selects("replace") { // they need generators of their own, which can end
		if r.oldest, err = r.openEngines(ctx, max(1, r.workers/10)); err != nil {
			return err
		}
	}
	if _, err := r.openEngines(ctx, r.workers-r.oldest.len()); err != nil {
		return err
	}
	r.queries.systemHeld = pacedfleet.SystemTokens
	r.startQueries(ctx)
	r.loading = true
	defer func() { r.loading = false }()
	var wall, cpu float64
	_, err = r.change(ctx, func(ctx context.Context) (err error) {
		wall, cpu, err = r.timed(func() error { return r.admit(ctx, group{0, r.workers}, r.registerOne) })
		return err
	})
	r.set(fleetRegister, wall)
	r.set(fleetRegisterCPU, cpu)
	return err
}

func (r *fleetRun) openEngines(ctx context.Context, n int) (group, error) {
	return r.engines.open(ctx, n, r.cfg.cacheBlocks(), r.cfg.EventRate)
}

// unregister removes as many workers as the smallest fleet has, and then registers them again.
func (r *fleetRun) unregister(ctx context.Context) error {
	g := group{0, r.cfg.Workers[0]}
	wall, cpu, err := r.timed(func() error { return r.dismiss(ctx, g) })
	if err != nil {
		return err
	}
	r.set(fleetUnregister, wall)
	r.set(fleetUnregisterCPU, cpu)
	if g.len() < r.workers { // without workers, the model is unknown
		if err := r.sendUntilComplete(ctx, r.queries.client, noWorker); err != nil {
			return err
		}
	}
	return r.settle(ctx, func(ctx context.Context) error { return r.admit(ctx, g, r.registerOne) })
}

// replace is a rollout: a new engine registers for each of the oldest tenth, which unregister and end.
func (r *fleetRun) replace(ctx context.Context) error {
	old := r.oldest
	fresh, err := r.openEngines(ctx, old.len())
	if err != nil {
		return err
	}
	r.engines.expect(old, changing)
	_, err = r.change(ctx, func(acting context.Context) error {
		err := r.admit(acting, fresh, func(ctx context.Context, worker int) error {
			next := time.Now().Add(rolloutStep)
			err := errors.Join(r.registerOne(ctx, worker), r.unregisterOne(ctx, old.from+worker-fresh.from))
			return cmp.Or(err, transport.Sleep(ctx, time.Until(next)))
		})
		r.engines.expect(old, absent)
		// No query may be left that still needs their generator.
		r.stopQueries()
		r.startQueries(ctx)
		r.engines.close(old)
		return err
	})
	return err
}

// admit calls register for each worker, and waits until the nodes have replayed their caches.
func (r *fleetRun) admit(ctx context.Context, g group, register func(context.Context, int) error) error {
	size := waveBlocks / r.cfg.cacheBlocks()
	for from := g.from; from < g.to; from += size {
		wave := group{from, min(from+size, g.to)}
		r.engines.expect(wave, changing)
		if err := each(ctx, wave, register); err != nil {
			return err
		}
		if err := r.awaitCredit(ctx, wave); err != nil {
			return err
		}
	}
	return nil
}

// dismiss unregisters workers.
func (r *fleetRun) dismiss(ctx context.Context, g group) error {
	r.engines.expect(g, changing)
	if err := each(ctx, g, r.unregisterOne); err != nil {
		return err
	}
	r.engines.expect(g, absent)
	return nil
}

// each calls fn for the workers, with several clients.
func each(ctx context.Context, g group, fn func(ctx context.Context, worker int) error) error {
	clients, calling := errgroup.WithContext(ctx)
	clients.SetLimit(fleetClients)
	for worker := g.from; worker < g.to && calling.Err() == nil; worker++ {
		clients.Go(func() error { return fn(calling, worker) })
	}
	return cmp.Or(clients.Wait(), ctx.Err())
}

// clientFor spreads the workers over the nodes.
func (r *fleetRun) clientFor(worker int) *client.Client {
	nodes := r.cluster.nodes()
	return nodes[worker%len(nodes)].HTTP
}

func (r *fleetRun) registerOne(ctx context.Context, worker int) error {
	_, err := r.clientFor(worker).Register(ctx, r.engines.engine(worker).registration)
	return err
}

func (r *fleetRun) unregisterOne(ctx context.Context, worker int) error {
	return r.clientFor(worker).Unregister(ctx, pacedfleet.ID(worker), pacedfleet.Model)
}

// awaitCredit waits until every node credits the workers with the system prompt, in a complete response.
func (r *fleetRun) awaitCredit(ctx context.Context, g group) error {
	for _, n := range r.cluster.nodes() {
		err := bench.Await(ctx, r.cfg.Timeout, func() error {
			scores, err := n.HTTP.QueryRanks(ctx, client.Query{Model: pacedfleet.Model, Tokens: r.queries.system})
			if err != nil {
				return err
			}
			numbers, err := numberingOf(scores.Table)
			if err != nil {
				return bench.Final(err)
			}
			credited := 0
			for _, run := range scores.Runs {
				for _, worker := range numbers.workers[run.First:run.End] {
					if g.from <= worker && worker < g.to && run.GPU == pacedfleet.SystemTokens {
						credited++
					}
				}
			}
			if marked := scores.Partial || scores.Stale; marked || credited < g.len() {
				return fmt.Errorf("%w: %s credits %d of %d new workers; marked: %v", bench.ErrCluster, n.Name, credited, g.len(), marked)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	r.engines.expect(g, registered)
	return nil
}
