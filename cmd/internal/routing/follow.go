package routing

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
)

// keepUnlisted is how long the state of an unregistered rank is kept after its last use. A request
// that was routed by an earlier list may still be booked on it.
const keepUnlisted = time.Minute

// listing is the input of the fleet, apart from the engines' model lists.
type listing struct {
	mu      sync.Mutex // serializes rebuilds; taken before Core.mu
	workers *client.WorkerList
	current bool // the last read succeeded
	static  []StaticEngine

	outdated atomic.Bool // these or an engine's models have changed since the last rebuild
}

// follow keeps the fleet current. While the index is unreachable, the last workers stay in use.
func (c *Core) follow(ctx context.Context) {
	var last *client.WorkerList
	var static, lastStatic []StaticEngine
	var staticChanged <-chan struct{}
	for wasCurrent := false; ; {
		if c.cfg.Static != nil { // read first, so that the worker list has their registrations
			static, staticChanged = c.cfg.Static.Engines(), c.cfg.Static.Changed()
		}
		list, err := c.registry.RoutingWorkers(ctx, c.cfg.Group, last)
		if err != nil {
			if list = last; ctx.Err() != nil {
				return
			}
			c.warn("cannot read the worker list; keeping the previous one", "error", err)
		}
		if current := err == nil; list != last || current != wasCurrent || !slices.Equal(static, lastStatic) {
			last, wasCurrent, lastStatic = list, current, static
			c.listing.mu.Lock()
			c.listing.workers, c.listing.current, c.listing.static = list, current, static
			c.listing.outdated.Store(true)
			c.listing.mu.Unlock()
			c.rebuild()
		}
		select {
		case <-ctx.Done():
			return
		case <-staticChanged:
		case <-time.After(c.cfg.Refresh):
		}
	}
}

// followModels rebuilds the fleet when model lists change. At the start all of them do, so it
// leaves most of the time to other work.
func (c *Core) followModels(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.relisted:
		}
		began := time.Now()
		c.rebuild()
		sleep(ctx, 4*time.Since(began))
	}
}

// rebuild returns when the fleet reflects all changes so far.
func (c *Core) rebuild() {
	c.listing.mu.Lock()
	defer c.listing.mu.Unlock()
	if c.listing.workers == nil && c.listing.static == nil || !c.listing.outdated.Swap(false) {
		return
	}
	old := cmp.Or(c.fleet.Load(), &fleet{})
	listed := cmp.Or(c.listing.workers, &client.WorkerList{}).Workers
	f := old.next(withStatic(listed, c.listing.static, c.cfg.Group), c.cfg.Group, c.listing.current)
	c.mu.Lock()
	c.attachLocked(f, old)
	c.fleet.Store(f)
	c.mu.Unlock()
	c.reportChanges(f, old)
}

// attachLocked gives each target its state, and starts and stops the engines' probes.
func (c *Core) attachLocked(f, old *fleet) {
	now := c.now()
	for _, t := range f.all {
		if t.state = c.ranks[t.targetKey]; t.state == nil {
			t.state = new(rankState)
			c.ledger.SetPeers(now, &t.state.load, c.peers.Work(t.peerKey()))
			c.ranks[t.targetKey] = t.state
		} else if was := old.targets[t.targetKey]; was == nil || was.engine != t.engine {
			t.state.replaced()
		} else if t.unindexed && !was.unindexed { // its stream may have ended with the engine
			c.probeLocked(t.engine, now, false)
		}
	}
	for key, state := range c.ranks {
		if f.targets[key] != nil || old.targets[key] != nil || state.load.Work().Requests > 0 {
			state.used = now
		} else if now-state.used > keepUnlisted {
			delete(c.ranks, key)
		}
	}
	for _, e := range f.servers {
		if e.ctx == nil {
			c.watchLocked(e, len(f.servers))
		}
	}
	for address, e := range old.engines {
		if f.engines[address] == nil {
			e.stop()
		}
	}
}

func (c *Core) reportChanges(f, old *fleet) {
	listed := map[string]bool{}
	for _, t := range f.all {
		listed[t.worker] = true
		was := ""
		if before := old.targets[t.targetKey]; before != nil {
			was = before.listedReason()
		}
		switch reason := t.listedReason(); {
		case reason == was:
		case reason == "":
			c.log.Info("worker is routable again", "worker", t.worker, "rank", t.rank)
		case reason == reasonDraining:
			c.log.Info("worker is out of service", "worker", t.worker, "rank", t.rank, "reason", reason)
		default:
			c.log.Warn("worker is out of service", "worker", t.worker, "rank", t.rank, "reason", reason, "error", t.streamErr)
		}
	}
	for key := range old.targets {
		if !listed[key.worker] {
			c.metrics.forget(key.worker)
		}
	}
	if len(f.targets) != len(old.targets) {
		c.log.Info("routable workers changed", "workers", len(listed), "ranks", len(f.targets))
	}
}
