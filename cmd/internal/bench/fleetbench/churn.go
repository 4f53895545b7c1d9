package fleetbench

import (
	"context"
)

// Workers per second.
const addRate, churnRate = 16, 10

// add measures single registrations. They are so far apart that each gets its own Raft entry.
func (r *fleetRun) add(ctx context.Context) error {
	extra, err := r.engines.open(ctx, r.maxCalls(addRate), smallCache, 0)
	if err != nil {
		return err
	}
	r.engines.expect(extra, changing)
	register := &task{rate: addRate, do: func(n int) error { return r.registerOne(ctx, extra.from+n) }}
	steady, adding := &load{}, &load{tasks: []*task{register}}
	if err := r.alternate(ctx, r.cluster.cpuTime, steady, adding); err != nil {
		return err
	}
	r.set(addCPU, adding.costOver(steady))
	return r.removeExtra(ctx, extra, group{extra.from, extra.from + register.calls})
}

// churn compares the CPU of a query while workers come and go with that in a quiet fleet.
func (r *fleetRun) churn(ctx context.Context) error {
	const present = churnRate // so that a worker stays for about two seconds of churn
	extra, err := r.engines.open(ctx, present+r.maxCalls(churnRate), smallCache, 0)
	if err != nil {
		return err
	}
	if err := r.admit(ctx, group{extra.from, extra.from + present}, r.registerOne); err != nil {
		return err
	}
	r.stopQueries()
	r.engines.expect(extra, changing)
	change := &task{rate: churnRate, do: func(n int) error {
		if n%2 == 0 {
			return r.registerOne(ctx, extra.from+present+n/2)
		}
		return r.unregisterOne(ctx, extra.from+n/2)
	}}
	query := &task{rate: loadFactor * r.cfg.QueryRate, do: func(int) error {
		r.queries.sendRandom(ctx)
		return nil
	}}
	steady, queried := &load{}, &load{tasks: []*task{query}}
	churning, both := &load{tasks: []*task{change}}, &load{tasks: []*task{query, change}}
	// The first query after a change pays for it, so the quiet queries follow a load that has queries.
	if err := r.alternate(ctx, r.cluster.cpuTime, steady, churning, both, queried); err != nil {
		return err
	}
	r.set(quietQueryCPU, queried.costOver(steady))
	r.set(churnQueryCPU, both.costOver(churning))
	r.setOwn("change_cpu_ms", churning.costOver(steady))
	r.startQueries(ctx)
	return r.removeExtra(ctx, extra, group{extra.from + change.calls/2, extra.from + present + (change.calls+1)/2})
}

// removeExtra ends the engines that a phase has opened, of which some are still registered.
func (r *fleetRun) removeExtra(ctx context.Context, opened, left group) error {
	return r.settle(ctx, func(ctx context.Context) error {
		if err := each(ctx, left, r.unregisterOne); err != nil {
			return err
		}
		r.engines.expect(opened, absent)
		r.engines.close(opened)
		return nil
	})
}
