package realtimebench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/routerload"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	smallFleet = 16
	// minRequests extends a window in which a slow router serves too few for a mean.
	minRequests = 20
	// A routed prompt is the system prompt, the start of a prompt that one worker holds, and newTokens or more.
	routedTokens, newTokens = 2048, 128
)

var requestFigures = []figure{
	{key: "growth", title: "large fleet over small", unit: "x", must: 2, noRatio: true},
	{key: "small", title: "16 workers", unit: "ms"},
	{key: "large", title: "large fleet", unit: "ms"},
	{key: "node", title: "large fleet, the node's part", unit: "ms"},
	{key: "rate", title: "large fleet, requests per CPU-second of the router", unit: "1/s", noRatio: true},
}

// routedArm is a node, and a fleet that serves requests but publishes no events. It outlives its
// routers.
type routedArm struct {
	*compare.PacedArm
	launcher *rig.Launcher
	prompts  []pacedfleet.Prompt
	bodies   [][]byte
	next     int
}

// startRouted starts a node of each program, which lasts until the end of the row.
func startRouted(ctx context.Context, b *compare.Bench, workers int) (map[string]*routedArm, error) {
	arms := map[string]*routedArm{}
	for _, arm := range []string{compare.ArmOne, compare.ArmRelease} {
		if b.Command(arm) == nil {
			continue
		}
		paced, err := b.StartPaced(ctx, arm, 1, pacedfleet.Config{Workers: workers, PromptBlocks: 128, Capacity: 288, Serve: true})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", arm, err)
		}
		b.AfterRow = append(b.AfterRow, paced.Close)
		a := &routedArm{PacedArm: paced, launcher: &rig.Launcher{Command: slices.Concat(harness.LowPriority, b.Command(arm)), Dir: paced.Dir, Env: []string{"GOMAXPROCS=1"}}}
		a.makePrompts(b.Fleet().Workers)
		arms[arm] = a
	}
	return arms, nil
}

// makePrompts makes n different prompts that reach all workers in random order. A router may have
// to probe an engine that it has not used lately, and that must count.
func (a *routedArm) makePrompts(n int) {
	random := rand.New(rand.NewPCG(7, 8))
	for _, i := range random.Perm(n) {
		p := a.Fleet.Newest(i % a.Fleet.Workers)
		p.Cached = min(p.Cached, routedTokens-newTokens)
		_, tail := workload.RandomBlocks(random, 1, routedTokens-p.Cached)
		a.bodies = append(a.bodies, routerload.Body(append(p.Tokens[:p.Cached], tail...)))
		p.Tokens = nil
		a.prompts = append(a.prompts, p)
	}
}

// routerRun is one router process and the requests that it has routed.
type routerRun struct {
	*routedArm
	router *routerload.Router
	// both has the router and the node, for their CPU.
	both compare.PacedArm
	// firstHit records, by worker, whether the first request for its prompt went there. Later ones
	// need not, because routers spread a popular prefix.
	firstHit map[api.ID]bool
}

// withRouter calls fn with a fresh router, and checks that the requests have followed the caches.
func (a *routedArm) withRouter(ctx context.Context, kind routerload.Kind, fn func(*routerRun) error) error {
	router, err := routerload.Start(ctx, a.launcher, kind, a.Nodes[0].URL, "", routerload.LongTimeouts...)
	if err != nil {
		return err
	}
	defer router.Close()
	r := &routerRun{routedArm: a, router: router, firstHit: map[api.ID]bool{}}
	r.both.Nodes = []*harness.Node{{Process: router.Process}, a.Nodes[0]}
	if err := fn(r); err != nil {
		return err
	}
	hits := 0
	for _, hit := range r.firstHit {
		if hit {
			hits++
		}
	}
	if 2*hits <= len(r.firstHit) { // load may outweigh the cache
		return fmt.Errorf("%w: only %d of %d prompts went to the worker that holds them", bench.ErrWrongAnswers, hits, len(r.firstHit))
	}
	return nil
}

// send sends one request at a time for the duration d. Each must be routed by scores, which a busy node may mark.
func (r *routerRun) send(ctx context.Context, d time.Duration) (requests int, err error) {
	for began := time.Now(); requests < minRequests || time.Since(began) < d; requests++ {
		r.next = (r.next + 1) % len(r.prompts)
		p := r.prompts[r.next]
		got, err := r.router.Complete(ctx, r.bodies[r.next])
		if err != nil {
			return 0, err
		}
		hit, least := got.Worker == string(p.Worker), pacedfleet.SystemTokens
		if hit {
			least = p.Cached
		}
		if marked := got.Basis == "partial" || got.Basis == "stale"; !marked && (got.Basis != "cache" || got.Predicted < least) {
			return 0, fmt.Errorf("%w: routed as %+v, but worker %s holds %d tokens", bench.ErrWrongAnswers, got, p.Worker, p.Cached)
		}
		if _, seen := r.firstHit[p.Worker]; !seen {
			r.firstHit[p.Worker] = hit
		}
	}
	return requests, nil
}

// prepareIdleProxy measures a fresh proxy once it has met all engines.
func prepareIdleProxy(ctx context.Context, b *compare.Bench) (compare.Repetition, error) {
	workers, warmUp, window := b.Fleet().Workers, b.WindowLength(), 2*b.WindowLength()
	arms, err := startRouted(ctx, b, workers)
	b.Inputs = fmt.Sprintf("%d workers; a window of %v, %v after the proxy is ready", workers, window, warmUp)
	return eachArm(func(ctx context.Context, arm string) (figures map[string]float64, err error) {
		b.Stage(arm)
		err = arms[arm].withRouter(ctx, routerload.Proxy, func(r *routerRun) error {
			if err := transport.Sleep(ctx, warmUp); err != nil {
				return err
			}
			cores, _, err := r.both.CoresOf(func() error { return transport.Sleep(ctx, window) })
			if err != nil {
				return err
			}
			figures = map[string]float64{"cores": cores[0]}
			_, err = r.send(ctx, 0)
			return err
		})
		return figures, err
	}), err
}

// requestCost is CPU in milliseconds per request.
type requestCost struct {
	router, node float64 // beyond idle
	grossRouter  float64
}

// cost measures a fresh router under requests for the duration d. The warm-up before and the idle
// measurement after it each last for idle.
func (a *routedArm) cost(ctx context.Context, kind routerload.Kind, d, idle time.Duration) (c requestCost, err error) {
	err = a.withRouter(ctx, kind, func(r *routerRun) error {
		if _, err := r.send(ctx, idle); err != nil {
			return err
		}
		requests, began := 0, time.Now()
		busy, _, err := r.both.CoresOf(func() (err error) {
			requests, err = r.send(ctx, d)
			return err
		})
		if err != nil {
			return err
		}
		each := milliseconds(time.Since(began)) / float64(requests)
		quiet, _, err := r.both.CoresOf(func() error { return transport.Sleep(ctx, idle) })
		if err == nil {
			c = requestCost{(busy[0] - quiet[0]) * each, (busy[1] - quiet[1]) * each, busy[0] * each}
		}
		return err
	})
	return c, err
}

// routedRequests measures the same router in front of a small and a large fleet.
func routedRequests(kind routerload.Kind) func(context.Context, *compare.Bench) (compare.Repetition, error) {
	return func(ctx context.Context, b *compare.Bench) (compare.Repetition, error) {
		// By default this is the period of the routers' probes and polls.
		workers, window := b.Fleet().Workers, b.WindowLength()*2/5
		small, err := startRouted(ctx, b, smallFleet)
		if err != nil {
			return nil, err
		}
		large, err := startRouted(ctx, b, workers)
		b.Inputs = fmt.Sprintf("%d and %d workers; prompts of %d tokens, one at a time for %v, all checked; idle CPU subtracted",
			smallFleet, workers, routedTokens, window)
		return eachArm(func(ctx context.Context, arm string) (map[string]float64, error) {
			b.Stage(arm)
			few, fewErr := small[arm].cost(ctx, kind, window, window/4)
			many, manyErr := large[arm].cost(ctx, kind, window, window)
			return map[string]float64{
				"small": few.router + few.node, "large": many.router + many.node, "node": many.node,
				"growth": (many.router + many.node) / (few.router + few.node), "rate": 1e3 / many.grossRouter,
			}, errors.Join(fewErr, manyErr)
		}), err
	}
}
