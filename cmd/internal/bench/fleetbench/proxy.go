package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/routerload"
)

const (
	proxyRate = 200 // requests per second
	// warmRequests in a row must be routed by their scores before the measurement.
	warmRequests = 20
)

// proxy measures the CPU of a request in the proxy and in the nodes.
func (r *fleetRun) proxy(ctx context.Context) error {
	router, err := routerload.Start(ctx, r.cluster.launcher, routerload.Proxy, r.cluster.servers(), "", routerload.LongTimeouts...)
	if err != nil {
		return err
	}
	defer router.Close()
	err = bench.Await(ctx, r.cfg.Timeout, func() error {
		for range warmRequests {
			if err := r.route(ctx, router); errors.Is(err, bench.ErrWrongAnswers) {
				return bench.Final(err)
			} else if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	var unscored atomic.Int64
	request := &task{rate: proxyRate, do: func(int) error {
		err := r.route(ctx, router)
		if errors.Is(err, errIncomplete) {
			unscored.Add(1)
			return nil
		}
		return err
	}}
	cpuTime := func() time.Duration {
		own, _ := router.CPU() // requests fail if it has ended
		return own + r.cluster.cpuTime()
	}
	steady, routing := &load{}, &load{tasks: []*task{request}}
	if err := r.alternate(ctx, cpuTime, steady, routing); err != nil {
		return err
	}
	if n := int(unscored.Load()); float64(n) > toleratedMarks*float64(routing.calls) {
		return fmt.Errorf("%w: %d of %d requests were routed without complete scores", bench.ErrCluster, n, routing.calls)
	}
	r.set(proxyCPU, routing.costOver(steady))
	r.setOwn("steady_cores", steady.cpu/steady.wall)
	return nil
}

// route sends a worker's latest request with one more token, and checks the proxy's prediction.
func (r *fleetRun) route(ctx context.Context, router *routerload.Router) error {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timeout)
	defer cancel()
	p, err := r.engines.probe(ctx, rand.IntN(r.workers), 0)
	if err != nil {
		return err
	}
	got, routeErr := router.Complete(ctx, routerload.Body(append(slices.Clip(p.Tokens), 0)))
	wrong, err := r.engines.compare(ctx, p, got.Predicted)
	switch {
	case err != nil || routeErr != nil:
		return errors.Join(err, routeErr)
	case got.Basis != "cache":
		return fmt.Errorf("%w: the proxy routed a request by %q", errIncomplete, got.Basis)
	case got.Worker == string(pacedfleet.ID(p.worker)):
		return wrong
	case got.Predicted < p.shared: // load may outweigh the cache
		return fmt.Errorf("%w: the proxy decided %+v, but every worker holds %d tokens", bench.ErrWrongAnswers, got, p.shared)
	}
	return nil
}
