package realtimebench

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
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

// routedArm is a node, and a fleet that serves requests but publishes no events. It outlives its routers.
type routedArm struct {
	*driver.Cluster
	prompts []pacedfleet.Prompt
	bodies  [][]byte
	next    int
}

// startRouted starts a node of each program, which lasts until the end of the row. Its different prompts reach all
// workers in random order. A router may have to probe an engine that it has not used lately, and that must count.
func startRouted(b *compare.Bench, workers int) map[string]*routedArm {
	arms := map[string]*routedArm{}
	for _, arm := range []string{compare.ArmOne, compare.ArmRelease} {
		if b.Command(arm) == nil {
			continue
		}
		fleet := b.StartPaced(b.Scenario, arm, b.Pinned(arm), 1, pacedfleet.Config{Workers: workers, PromptBlocks: 128, Capacity: 288, Serve: true})
		a, random := &routedArm{Cluster: fleet.Cluster}, rand.New(rand.NewPCG(7, 8))
		for _, i := range random.Perm(b.Fleet().Workers) {
			p := fleet.Newest(i % workers)
			p.Cached = min(p.Cached, routedTokens-newTokens)
			_, tail := workload.RandomBlocks(random, 1, routedTokens-p.Cached)
			a.bodies = append(a.bodies, driver.CompletionBody(append(p.Tokens[:p.Cached], tail...)))
			p.Tokens = nil
			a.prompts = append(a.prompts, p)
		}
		arms[arm] = a
	}
	return arms
}

// routerRun is one router process and the requests that it has routed.
type routerRun struct {
	*routedArm
	router *driver.Router
	// firstHit records, by worker, whether the first request for its prompt went there. Later ones
	// need not, because routers spread a popular prefix.
	firstHit map[api.ID]bool
}

// withRouter calls use with a fresh router, and checks that the requests have followed the caches.
func (a *routedArm) withRouter(kind driver.RouterKind, use func(*routerRun)) {
	a.Part(string(kind), func(s *bench.Scenario) {
		r := &routerRun{routedArm: a, router: a.StartRouter(s, kind, a.Servers(), driver.LongRouterTimeouts...), firstHit: map[api.ID]bool{}}
		use(r)
		prompts := len(r.firstHit)
		maps.DeleteFunc(r.firstHit, func(_ api.ID, hit bool) bool { return !hit })
		// Load may outweigh the cache.
		bench.Require(2*len(r.firstHit) > prompts, bench.ErrWrongAnswers, "only %d of %d prompts went to the worker that holds them", len(r.firstHit), prompts)
	})
}

// cores returns those of the router and of the node during some steps.
func (r *routerRun) cores(steps func()) (router, node float64) {
	used := driver.UsageOf([]*driver.Node{{Process: r.router.Process}, r.Pick(0)}, steps)
	return used.Each[0] / used.Wall, used.Each[1] / used.Wall
}

// send sends one request at a time for the duration d. Each must be routed by scores, which a busy node may mark.
func (r *routerRun) send(d time.Duration) (requests int) {
	for began := time.Now(); requests < minRequests || time.Since(began) < d; requests++ {
		r.next = (r.next + 1) % len(r.prompts)
		p, got := r.prompts[r.next], bench.Must(r.router.Complete(r, r.bodies[r.next]))
		hit, least := got.Worker == string(p.Worker), pacedfleet.SystemTokens
		if hit {
			least = p.Cached
		}
		right := got.Marked() || got.Basis == scoring.Cache && got.Predicted >= least
		bench.Require(right, bench.ErrWrongAnswers, "routed as %+v, but worker %s holds %d tokens", got, p.Worker, p.Cached)
		if _, seen := r.firstHit[p.Worker]; !seen {
			r.firstHit[p.Worker] = hit
		}
	}
	return requests
}

// prepareIdleProxy measures a fresh proxy once it has met all engines.
func prepareIdleProxy(b *compare.Bench) compare.Repetition {
	workers, warmUp, window := b.Fleet().Workers, windowOf(b), 2*windowOf(b)
	arms := startRouted(b, workers)
	b.Inputs = fmt.Sprintf("%d workers; a window of %v, %v after the proxy is ready", workers, window, warmUp)
	return compare.EachArm(func(s *bench.Scenario, arm string) report.Figures {
		var cores float64
		arms[arm].withRouter(driver.Proxy, func(r *routerRun) {
			s.Sleep(warmUp)
			cores, _ = r.cores(func() { s.Sleep(window) })
			r.send(0)
		})
		return report.Figures{"cores": cores}
	})
}

// requestCost is CPU in milliseconds per request.
type requestCost struct {
	router, node float64 // beyond idle
	grossRouter  float64
}

// cost measures a fresh router under requests for the duration d. The warm-up before and the idle
// measurement after it each last for idle.
func (a *routedArm) cost(kind driver.RouterKind, d, idle time.Duration) (c requestCost) {
	a.withRouter(kind, func(r *routerRun) {
		r.send(idle)
		requests, began := 0, time.Now()
		router, node := r.cores(func() { requests = r.send(d) })
		each := milliseconds(time.Since(began)) / float64(requests)
		idleRouter, idleNode := r.cores(func() { r.Sleep(idle) })
		c = requestCost{(router - idleRouter) * each, (node - idleNode) * each, router * each}
	})
	return c
}

// routedRequests measures the same router in front of a small and a large fleet.
func routedRequests(kind driver.RouterKind) func(*compare.Bench) compare.Repetition {
	return func(b *compare.Bench) compare.Repetition {
		// By default this is the period of the routers' probes and polls.
		workers, window := b.Fleet().Workers, windowOf(b)*2/5
		small, large := startRouted(b, smallFleet), startRouted(b, workers)
		b.Inputs = fmt.Sprintf("%d and %d workers; prompts of %d tokens, one at a time for %v, all checked; idle CPU subtracted",
			smallFleet, workers, routedTokens, window)
		return compare.EachArm(func(_ *bench.Scenario, arm string) report.Figures {
			few, many := small[arm].cost(kind, window, window/4), large[arm].cost(kind, window, window)
			return report.Figures{
				"small": few.router + few.node, "large": many.router + many.node, "node": many.node,
				"growth": (many.router + many.node) / (few.router + few.node), "rate": 1e3 / many.grossRouter,
			}
		})
	}
}
