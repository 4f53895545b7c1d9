package routing

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/peers"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/router/api"
)

type targetKey struct {
	worker string
	rank   uint32
}

func (k targetKey) peerKey() peers.Rank { return peers.Rank{Worker: k.worker, Rank: k.rank} }

// target is one rank of a worker.
type target struct {
	targetKey
	model      string
	rankKey    string
	engine     *engine
	rankHeader string // "" if the engine serves only this rank
	load       *policy.Load
	draining   bool
	streamErr  string // why its event stream is dead; "" = it is not
}

// model is a name that requests may use: a registered model, an alias or a LoRA adapter.
type model struct {
	base, lora string
	targets    []*target
}

// fleet is an immutable view of the workers that have a serving URL.
type fleet struct {
	engines map[string]*engine // by URL
	targets map[targetKey]*target
	all     []*target // in the order of the worker list
	models  map[string]*model
}

func (f *fleet) names() []string { return slices.Sorted(maps.Keys(f.models)) }

// resolve also accepts SGLang's "model:adapter".
func (f *fleet) resolve(name string) (model, bool) {
	if m := f.models[name]; m != nil {
		return *m, true
	}
	i := strings.LastIndexByte(name, ':')
	if i < 0 || f.models[name[:i]] == nil {
		return model{}, false
	}
	m := *f.models[name[:i]]
	m.lora = name[i+1:]
	if listed := f.models[m.lora]; listed != nil && listed.base == m.base && listed.lora == m.lora {
		return *listed, true
	}
	return m, true
}

// Ready returns nil if a worker can receive requests.
func (c *Core) Ready() *Error {
	f, err := c.routable()
	if err == nil && !slices.ContainsFunc(f.all, func(t *target) bool { return !t.draining }) {
		return ErrNoEngine
	}
	return err
}

func (c *Core) routable() (*fleet, *Error) {
	f := c.fleet.Load()
	switch {
	case f == nil:
		return nil, Errorf(http.StatusServiceUnavailable, "no_workers", "the worker list has not been read yet; check --server")
	case len(f.all) == 0:
		return nil, Errorf(http.StatusServiceUnavailable, "no_workers",
			"no worker of routing group %q has a serving URL; add one with: kvcluster register http://ENGINE:PORT", c.cfg.Group)
	}
	return f, nil
}

// follow keeps the fleet current. While the index is unreachable, the last workers stay in use.
func (c *Core) follow(ctx context.Context, running *sync.WaitGroup) {
	lists := make(chan []api.Worker) // nil = the read failed
	running.Go(func() {
		for ok := true; ok; ok = sleep(ctx, c.cfg.Refresh) {
			workers, err := c.registry.Workers(ctx)
			if err == nil {
				workers = append([]api.Worker{}, workers...)
			} else if workers = nil; ctx.Err() == nil {
				c.warn("cannot read the worker list; keeping the previous one", "error", err)
			}
			select {
			case lists <- workers:
			case <-ctx.Done():
			}
		}
	})
	var workers []api.Worker
	var current bool
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.relisted:
		case list := <-lists:
			if current = list != nil; current {
				workers = list
			}
		}
		if workers != nil {
			c.update(ctx, running, workers, current)
		}
	}
}

func (c *Core) update(ctx context.Context, running *sync.WaitGroup, workers []api.Worker, current bool) {
	old := cmp.Or(c.fleet.Load(), &fleet{})
	f := old.next(workers, c.cfg.Group, current)
	for address, e := range f.engines {
		if old.engines[address] == nil {
			c.watch(ctx, running, e)
		}
	}
	c.fleet.Store(f)
	for address, e := range old.engines {
		if f.engines[address] == nil {
			e.stop()
		}
	}
	listed := map[string]bool{}
	for _, t := range f.all {
		listed[t.worker] = true
		was := cmp.Or(old.targets[t.targetKey], &target{})
		switch reason := t.listedReason(); {
		case reason == was.listedReason():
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

// listedReason returns why the worker list takes the rank out, or "".
func (t *target) listedReason() string {
	switch {
	case t.draining:
		return reasonDraining
	case t.streamErr != "":
		return reasonStream
	}
	return ""
}

// next builds the fleet for a worker list. Engines and loads carry over from f.
func (f *fleet) next(workers []api.Worker, group string, current bool) *fleet {
	next := &fleet{engines: map[string]*engine{}, targets: map[targetKey]*target{}, models: map[string]*model{}}
	dead := 0
	for _, w := range workers {
		if w.Group != group {
			continue
		}
		for _, t := range next.addWorker(w, f) {
			next.all = append(next.all, t)
			if t.streamErr != "" {
				dead++
			}
			next.offer(w.Model, "", t)
			for _, card := range t.engine.models() {
				if card.Parent != "" {
					next.offer(card.ID, card.ID, t)
				} else if card.ID != w.Model {
					next.offer(card.ID, "", t)
				}
			}
		}
	}
	// If most streams are dead, the fault is likely on the index's side of the network.
	if !current || 2*dead > len(next.all) {
		for _, t := range next.all {
			t.streamErr = ""
		}
	}
	return next
}

// addWorker adds the ranks that have a serving URL and returns them in order.
func (f *fleet) addWorker(w api.Worker, old *fleet) []*target {
	byEngine, targets := map[*engine][]uint32{}, []*target(nil)
	for key, l := range w.Listeners {
		rank, badRank := strconv.ParseUint(key, 10, 32)
		u, badURL := api.ParseServingURL(l.ServingURL)
		if badRank != nil || badURL != nil {
			continue
		}
		address := u.String()
		if f.engines[address] == nil {
			if f.engines[address] = old.engines[address]; f.engines[address] == nil {
				f.engines[address] = newEngine(u)
			}
		}
		t := &target{
			targetKey: targetKey{string(w.Instance), uint32(rank)}, model: w.Model, rankKey: key, engine: f.engines[address],
			load: new(policy.Load), draining: w.Draining,
		}
		if l.Status == "pending" || l.Status == "failed" {
			t.streamErr = l.LastError // empty while it is still connecting
		}
		if was := old.targets[t.targetKey]; was != nil {
			t.load = was.load
		}
		f.targets[t.targetKey], targets = t, append(targets, t)
		byEngine[t.engine] = append(byEngine[t.engine], t.rank)
	}
	for _, t := range targets {
		// A vLLM server that fronts only some of the ranks numbers them from 0.
		if ranks := byEngine[t.engine]; len(ranks) > 1 {
			t.rankHeader = strconv.FormatUint(uint64(t.rank-slices.Min(ranks)), 10)
		}
	}
	slices.SortFunc(targets, func(a, b *target) int { return int(a.rank) - int(b.rank) })
	return targets
}

// offer lets t serve a name. If two base models use one name, the first keeps it.
func (f *fleet) offer(name, lora string, t *target) {
	if f.models[name] == nil {
		f.models[name] = &model{base: t.model, lora: lora}
	}
	if m := f.models[name]; m.base == t.model && m.lora == lora {
		m.targets = append(m.targets, t)
	}
}
