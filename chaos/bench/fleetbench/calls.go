package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

const (
	// rounds divides Config.Window. With the default, an even number of loads that alternate each cover every
	// second of the nodes' five-second heartbeat period once.
	rounds = 5
	// busyShare is the part of its time slice in which a load starts calls. The rest is for the work that follows.
	busyShare = 0.8
	// loadFactor raises the query rate where a query's own cost must stand out from the steady CPU.
	loadFactor = 10

	addRate, churnRate = 16, 10 // workers per second
	proxyRate          = 200    // requests per second
	// warmRequests in a row must be routed by their scores before the measurement.
	warmRequests = 20
)

// task is a call that is repeated at a rate.
type task struct {
	rate  float64
	do    func(n int) // n counts the task's calls
	calls int
}

// playTasks starts calls at a multiple of their rates, for d or until ctx ends. It then waits for them. One that fails ends s.
func playTasks(ctx context.Context, s *bench.Scenario, d time.Duration, factor float64, tasks ...*task) {
	var calls sync.WaitGroup
	defer calls.Wait()
	bench.Check(pacedfleet.Play(ctx, d, bench.Map(tasks, func(t *task) pacedfleet.Task {
		return pacedfleet.Task{PerSecond: factor * t.rate, Do: func(int, time.Duration) {
			n := t.calls
			t.calls++
			calls.Go(func() {
				if err := bench.Try(func() { t.do(n) }); err != nil {
					s.Fail(err)
				}
			})
		}}
	})...))
}

// maxCalls bounds the calls of a task that takes part in one load.
func (r *fleetRun) maxCalls(rate float64) int {
	return int(math.Ceil(rate*r.cfg.Window.Seconds())) + rounds
}

// load is tasks that run together, with what they have cost. A load without tasks measures the steady CPU.
type load struct {
	tasks []*task
	driver.Usage
	calls int // of the first task
}

// costOver returns the milliseconds of CPU per call, beyond a load that lacks the first task.
func (l *load) costOver(base *load) float64 {
	return 1000 * (l.CPU - base.Cores()*l.Wall) / float64(l.calls)
}

// alternate runs the loads in short time slices, so that a drift of the steady CPU affects all alike. It measures the nodes,
// and any other processes.
func (r *fleetRun) alternate(others []*driver.Node, loads ...*load) {
	began, slice := time.Now(), r.cfg.Window/rounds
	defer r.startProfiles()()
	for i := range rounds * len(loads) {
		l, end := loads[i%len(loads)], time.Now().Add(slice)
		before := l.firstCalls()
		used := driver.UsageOf(append(r.Nodes(), others...), func() {
			playTasks(r, r.Scenario, time.Duration(busyShare*float64(slice)), 1/busyShare, l.tasks...)
			r.Sleep(time.Until(end))
		})
		l.Add(used)
		l.calls += l.firstCalls() - before
	}
	r.setMarks(r.queries.Since(began))
	r.CheckRunning()
}

func (l *load) firstCalls() int {
	if len(l.tasks) == 0 {
		return 0
	}
	return l.tasks[0].calls
}

// queryRates measures a further query at two rates. A cost that follows any activity makes the first ones dearer.
func (r *fleetRun) queryRates() {
	at := func(factor float64) *load {
		return &load{tasks: []*task{{rate: factor * r.cfg.QueryRate, do: r.queries.sendRandom}}}
	}
	steady, some, many := &load{}, at(loadFactor), at(3*loadFactor)
	r.alternate(nil, steady, some, many)
	r.setOwn("steady_cores", steady.Cores())
	r.setOwn("some_cpu_ms", some.costOver(steady))
	r.setOwn("many_cpu_ms", many.costOver(steady))
}

// add measures single registrations. They are so far apart that each gets its own Raft entry.
func (r *fleetRun) add() {
	extra := r.engines.open(r.maxCalls(addRate), smallCache, 0)
	r.engines.expect(extra, changing)
	register := &task{rate: addRate, do: func(n int) { r.registerOne(extra.from + n) }}
	steady, adding := &load{}, &load{tasks: []*task{register}}
	r.alternate(nil, steady, adding)
	r.set(addCPU, adding.costOver(steady))
	r.removeExtra(extra, group{extra.from, extra.from + register.calls})
}

// churn compares the CPU of a query while workers come and go with that in a quiet fleet.
func (r *fleetRun) churn() {
	const present = churnRate // so that a worker stays for about two seconds of churn
	extra := r.engines.open(present+r.maxCalls(churnRate), smallCache, 0)
	r.admit(group{extra.from, extra.from + present}, r.registerOne)
	r.stopQueries()
	r.engines.expect(extra, changing)
	change := &task{rate: churnRate, do: func(n int) {
		if n%2 == 0 {
			r.registerOne(extra.from + present + n/2)
		} else {
			r.unregisterOne(extra.from + n/2)
		}
	}}
	query := &task{rate: loadFactor * r.cfg.QueryRate, do: r.queries.sendRandom}
	steady, queried := &load{}, &load{tasks: []*task{query}}
	churning, both := &load{tasks: []*task{change}}, &load{tasks: []*task{query, change}}
	// The first query after a change pays for it, so the quiet queries follow a load that has queries.
	r.alternate(nil, steady, churning, both, queried)
	r.set(quietQueryCPU, queried.costOver(steady))
	r.set(churnQueryCPU, both.costOver(churning))
	r.setOwn("change_cpu_ms", churning.costOver(steady))
	r.setQueries(1)
	r.removeExtra(extra, group{extra.from + change.calls/2, extra.from + present + (change.calls+1)/2})
}

// removeExtra ends the engines that a phase has opened, of which some are still registered.
func (r *fleetRun) removeExtra(opened, left group) {
	r.settle(func() {
		r.each(left, r.unregisterOne)
		r.engines.close(opened)
	})
}

// proxy measures the CPU of a request in the proxy and in the nodes.
func (r *fleetRun) proxy() {
	scope, end := r.Scope()
	defer end()
	router := r.StartRouter(scope, driver.Proxy, r.Servers(), driver.LongRouterTimeouts...)
	r.Await("the proxy to route by scores", func() (err error) {
		for i := 0; i < warmRequests && err == nil; i++ {
			err = r.route(router)
		}
		return err
	})
	var unscored atomic.Int64
	request := &task{rate: proxyRate, do: func(int) {
		if err := r.route(router); errors.Is(err, driver.ErrIncomplete) {
			unscored.Add(1)
		} else {
			bench.Check(err)
		}
	}}
	steady, routing := &load{}, &load{tasks: []*task{request}}
	r.alternate([]*driver.Node{{Process: router.Process}}, steady, routing)
	bench.Require(float64(unscored.Load()) <= toleratedMarks*float64(routing.calls), bench.ErrCluster,
		"%d of %d requests were routed without complete scores", unscored.Load(), routing.calls)
	r.set(proxyCPU, routing.costOver(steady))
	r.setOwn("steady_cores", steady.Cores())
}

// route sends a worker's latest request with one more token, and fails if the proxy's prediction is wrong.
func (r *fleetRun) route(router *driver.Router) error {
	ctx, cancel := context.WithTimeout(r, r.cfg.Timeout)
	defer cancel()
	p := r.engines.probe(rand.IntN(r.workers), 0)
	got, err := router.Complete(ctx, driver.CompletionBody(append(slices.Clip(p.Tokens), 0)))
	wrong := r.engines.compare(p, got.Predicted)
	switch {
	case err != nil:
		return err
	case got.Basis != scoring.Cache:
		return fmt.Errorf("%w: the proxy routed a request by %q", driver.ErrIncomplete, got.Basis)
	case got.Worker == string(pacedfleet.ID(p.worker)):
		bench.Check(wrong)
	default: // load may outweigh the cache
		bench.Require(got.Predicted >= p.shared, bench.ErrWrongAnswers, "the proxy decided %+v, but every worker holds %d tokens", got, p.shared)
	}
	return nil
}
