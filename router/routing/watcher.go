package routing

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// sweepSize is the most model lists per second that the watcher reads because of requests for unlisted names.
	sweepSize = 64
	// maxServedNames bounds the names that engines serve without listing them.
	maxServedNames = 1 << 10
	// listPatience is how long a change of the static engines waits for one silent node. It lets the client pass over
	// a frozen node to one that knows the drains, and ends before the first requests are refused.
	listPatience = maxStartWait - time.Second
	// silencePoll is the interval at which the watcher checks that time.
	silencePoll = 100 * time.Millisecond
)

// watcher keeps the core's fleet current. It rebuilds the fleet when the index's worker list or an engine's model
// list changes.
type watcher struct {
	core                  *Core
	registry              *client.Client // has a longer timeout than queries
	relisted, sweepWanted signal
	settled               chan struct{}                 // closed once the fleet reflects a first request to the index and to each static engine
	listed                chan struct{}                 // closed once the fleet has the index's workers, or will never get them
	outdated              atomic.Bool                   // the fleet lacks a change of the workers or of a model list
	nextSweep             atomic.Pointer[chan struct{}] // closed when the next sweep ends

	mu      sync.Mutex // serializes rebuilds
	workers []api.Worker
}

// signal wakes one goroutine. It has capacity 1.
type signal chan struct{}

func (s signal) send() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// await returns after a signal or a delay, or reports false once ctx ends. A nil channel never signals.
func await(ctx context.Context, s <-chan struct{}, delay time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-s:
	case <-time.After(delay):
	}
	return ctx.Err() == nil
}

const forever = time.Duration(math.MaxInt64 / 2)

// followWorkers polls the worker list. While the index is unreachable, the last list stays in use.
func (w *watcher) followWorkers(ctx context.Context) {
	cfg := &w.core.cfg
	var last *fleet.Workers
	var static, lastStatic []StaticEngine
	var staticChanged <-chan struct{}
	drains := cfg.Drains
	settle := sync.OnceFunc(func() { close(w.settled) })
	markListed := sync.OnceFunc(func() { close(w.listed) })
	defer markListed()
	apply := func(list *fleet.Workers) {
		if list != last || !slices.Equal(static, lastStatic) {
			last = list
			lastStatic = static
			drains = w.setWorkers(list, static, drains)
		}
		if !slices.ContainsFunc(static, func(s StaticEngine) bool { return s.Pending }) {
			settle()
		}
	}
	for running := true; running && !w.core.activity.indexStopped.Load(); running = await(ctx, staticChanged, cfg.Refresh) {
		if cfg.Static != nil { // read first, so that the worker list includes these engines' registrations
			static = cfg.Static.Engines()
			staticChanged = cfg.Static.Changed()
		}
		list := last
		var err error
		read := func() { list, err = fleet.ReadWorkers(ctx, w.registry, cfg.Group, list) }
		node := w.registry.Base()
		asked := time.Now()
		transport.WhileSlow(silencePoll, read, func() {
			if next := w.registry.Base(); next != node { // the next node may know the drains
				node = next
				asked = time.Now()
			}
			if cfg.Static != nil && time.Since(asked) >= listPatience {
				static = cfg.Static.Engines()
				apply(last)
			}
		})
		if ctx.Err() != nil {
			return
		}
		apply(list)
		if err != nil {
			w.core.warn("cannot read the worker list; keeping the previous one", "error", err)
		} else {
			markListed()
		}
	}
}

// setWorkers rebuilds the fleet, and returns the drains that it has applied. Those are the known ones if list is nil.
func (w *watcher) setWorkers(list *fleet.Workers, static []StaticEngine, drains Drains) Drains {
	cfg := &w.core.cfg
	workers := cmp.Or(list, &fleet.Workers{}).List
	if cfg.Static != nil { // drop them here, because unregistering them needs a quorum
		workers = slices.DeleteFunc(slices.Clone(workers), cfg.Static.Dropped)
	}
	if list != nil {
		drains = drainsOf(workers, cfg.Group)
		if cfg.OnDrains != nil {
			cfg.OnDrains(drains)
		}
	}
	w.mu.Lock()
	w.workers = withStatic(workers, static, cfg.Group, drains)
	w.outdated.Store(true)
	w.mu.Unlock()
	w.rebuild()
	return drains
}

func (w *watcher) modelsChanged(e *upstream.Engine, first bool) {
	if !first {
		w.recheck(e)
	}
	w.outdated.Store(true)
	w.relisted.send()
}

// recheck reports that an engine may have restarted.
func (w *watcher) recheck(e *upstream.Engine) {
	if static := w.core.cfg.Static; static != nil {
		static.Recheck(e.URL.String())
	}
}

// followModels rebuilds the fleet when model lists change. At the start, every engine's list changes, so each
// rebuild is followed by a pause that leaves most of the time to other work.
func (w *watcher) followModels(ctx context.Context) {
	for await(ctx, w.relisted, forever) {
		began := time.Now()
		w.rebuild()
		await(ctx, nil, 4*time.Since(began))
	}
}

// rebuild returns when the fleet reflects all changes so far.
func (w *watcher) rebuild() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.outdated.Swap(false) {
		return
	}
	c := w.core
	old := cmp.Or(c.fleet.Load(), &fleet.Fleet{})
	f := old.Next(w.workers, c.cfg.Group, c.newEngine)
	c.scheduler.Attach(f.All, slices.Concat(f.Engines, c.tokenizer.Dedicated))
	c.fleet.Store(f)
	for worker := range old.Workers {
		c.metrics.forgetUnlisted(f, worker)
	}
	for model := range old.Models {
		c.metrics.models.forgetUnlisted(f, model)
		c.waits.forgetUnlisted(f, model)
	}
	if len(f.All) != len(old.All) {
		c.log.Info("routable workers changed", "workers", len(f.Workers), "ranks", len(f.All))
	}
	if f.Prefill > 0 && old.Prefill == 0 {
		c.log.Warn("prefill workers get whole requests, and transfer no KV: "+api.DisaggregationAdvice, "workers", f.Prefill)
	}
	if f.PoolUnknown > 0 && old.PoolUnknown == 0 {
		c.log.Warn("a model has several pools, so its engines get credit for none; name each engine's pool with: kvcluster register --pool", "ranks", f.PoolUnknown)
	}
}

// awaitOwnNode waits for the first worker list of the router's own node. After a restart the router serves before
// that node does, and would refuse the models of the cluster's other workers, or send them to the wrong engine.
func (w *watcher) awaitOwnNode(ctx context.Context) {
	if c := w.core; c.cfg.OwnNode {
		await(ctx, w.listed, time.Until(c.created.Add(c.cfg.StallTimeout())))
	}
}

// awaitSweep asks for a sweep, which reads the engines' model lists again, and waits for its end.
func (w *watcher) awaitSweep(ctx context.Context) {
	done := *w.nextSweep.Load()
	w.sweepWanted.send()
	await(ctx, done, w.core.cfg.ProbeTimeout)
}

// sweep reads the engines' model lists whenever awaitSweep asks. In a large fleet, each sweep reads the next
// sweepSize engines. A sweep does not wait long for a slow engine, whose list takes effect when it arrives.
func (w *watcher) sweep(ctx context.Context) {
	for next := 0; await(ctx, w.sweepWanted, forever); {
		done := *w.nextSweep.Swap(new(make(chan struct{})))
		all := w.core.fleet.Load().Engines
		var lists sync.WaitGroup
		n := min(len(all), sweepSize)
		listed := make(signal, 1)
		for range n {
			next++
			if e := all[next%len(all)]; !e.Down.Load() {
				lists.Go(e.List)
			}
		}
		go func() {
			lists.Wait()
			listed.send()
		}()
		await(ctx, listed, w.core.cfg.ProbeTimeout/4)
		w.rebuild()
		close(done)
		await(ctx, nil, time.Duration(n)*time.Second/sweepSize)
	}
}
