package proxy

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/engineapi"
	"github.com/kvcluster/kvcluster/cmd/internal/proxy/picker"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	// avoidFor is how long an engine is a last resort after a failure.
	avoidFor = 5 * time.Second
	// modelsEvery is the interval between two reads of an engine's model list.
	modelsEvery = 10 * time.Second
)

// engine is one HTTP server. It persists across refreshes of the fleet.
type engine struct {
	url    *url.URL
	failed atomic.Pointer[time.Time]
	// Only the refresh loop uses these.
	cards  []engineapi.Model
	listed time.Time
}

func (e *engine) fail() { e.failed.Store(new(time.Now())) }

func (e *engine) avoided() bool {
	at := e.failed.Load()
	return at != nil && time.Since(*at) < avoidFor
}

type targetKey struct {
	worker string
	rank   uint32
}

// target is one rank of a worker.
type target struct {
	targetKey
	model      string
	rankKey    string
	engine     *engine
	rankHeader string // "" if the engine serves only this rank
	load       *picker.Load
}

// model is a name that requests may use: a registered model, an alias or a LoRA adapter.
type model struct {
	base, lora string
	targets    []*target
}

// fleet is an immutable view of the routable workers.
type fleet struct {
	engines map[string]*engine // by URL
	targets map[targetKey]*target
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

// follow keeps the fleet current. While the index is unreachable, the last fleet stays in use.
func (p *Proxy) follow(ctx context.Context) {
	for {
		if workers, err := p.registry.Workers(ctx); err == nil {
			p.update(ctx, workers)
		} else if ctx.Err() == nil {
			p.warn("cannot read the worker list; keeping the previous one", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(p.cfg.Refresh):
		}
	}
}

func (p *Proxy) update(ctx context.Context, workers []api.Worker) {
	old := p.fleet.Load()
	if old == nil {
		old = &fleet{}
	}
	// Publish first, so that a stalled engine cannot delay a change of registrations.
	f := old.next(workers, p.cfg.Group)
	p.fleet.Store(f)
	if p.listModels(ctx, f) {
		p.fleet.Store(f.next(workers, p.cfg.Group))
	}
	current := map[string]bool{}
	for key := range f.targets {
		current[key.worker] = true
	}
	for key := range old.targets {
		if !current[key.worker] {
			p.metrics.forget(key.worker)
		}
	}
	if len(f.targets) != len(old.targets) {
		p.log.Info("routable workers changed", "workers", len(current), "ranks", len(f.targets))
	}
}

// next builds the fleet for a worker list. Engines and loads carry over from f.
func (f *fleet) next(workers []api.Worker, group string) *fleet {
	next := &fleet{engines: map[string]*engine{}, targets: map[targetKey]*target{}, models: map[string]*model{}}
	for _, w := range workers {
		if w.Group != group {
			continue
		}
		for _, t := range next.addWorker(w, f) {
			next.offer(w.Model, "", t)
			for _, card := range t.engine.cards {
				if card.Parent != "" {
					next.offer(card.ID, card.ID, t)
				} else if card.ID != w.Model {
					next.offer(card.ID, "", t)
				}
			}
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
				f.engines[address] = &engine{url: u}
			}
		}
		t := &target{targetKey: targetKey{string(w.Instance), uint32(rank)}, model: w.Model, rankKey: key, engine: f.engines[address], load: new(picker.Load)}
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

// listModels reads the model lists that are due and reports whether any changed.
func (p *Proxy) listModels(ctx context.Context, f *fleet) bool {
	var changed atomic.Bool
	var group errgroup.Group
	group.SetLimit(64)
	for _, e := range f.engines {
		if time.Since(e.listed) < modelsEvery {
			continue
		}
		group.Go(func() error {
			call, cancel := context.WithTimeout(ctx, 2*dialTimeout)
			defer cancel()
			cards, err := p.api(e, engineapi.Bearer(p.cfg.EngineKey)).Models(call)
			e.listed = time.Now()
			if err == nil && !slices.Equal(cards, e.cards) {
				e.cards = cards
				changed.Store(true)
			} else if err != nil && ctx.Err() == nil {
				p.warn("cannot list an engine's models; its LoRA adapters may be unroutable", "error", err)
			}
			return nil
		})
	}
	_ = group.Wait() // no task returns an error
	return changed.Load()
}

func (p *Proxy) api(e *engine, authorization string) engineapi.Engine {
	return engineapi.Engine{URL: e.url, Authorization: authorization, Transport: p.transport}
}
