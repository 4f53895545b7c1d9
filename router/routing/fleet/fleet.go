// Package fleet turns the worker list and the engines' model lists into an immutable view: the
// ranks, the names that select them, and their numbers in the index's scores.
package fleet

import (
	"context"
	"maps"
	"math"
	"net/url"
	"slices"
	"strconv"
	"sync"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// Fleet is an immutable view of the workers that have a serving URL.
type Fleet struct {
	All           []*scheduler.Target // in the order of the worker list
	Engines       []*upstream.Engine  // in that order
	Workers       map[string]bool
	Models        map[string]bool // the names under which the index knows the models
	Catalog       *Catalog
	WithoutModels int   // engines whose model list is not known
	Unindexed     int   // the number of targets without scores
	Prefill       int   // workers that are labeled as prefill engines, and get whole requests
	PoolUnknown   int   // targets whose model has several pools, of which no worker names one
	DrainsEnd     int64 // the latest end of a gradual drain, in Unix milliseconds

	engines         map[string]*upstream.Engine // by URL
	prefixSteps     map[string]int              // by model; see PrefixStep
	targets         map[rankOfModel]*scheduler.Target
	pools           map[string][]api.ID             // by model
	poolOf          []int32                         // by Target.Index: the position of the target's pool in pools, if it has one
	pulling         map[string]bool                 // by model; see Pulls
	addresses       api.PullClaims[*scheduler.Peer] // only while the fleet is built
	shortestContext int
	numberings      sync.Map // a cache: model to *numbering
}

// rankOfModel identifies a rank in the index, where the workers of two models may have the same ID.
type rankOfModel struct {
	model string
	scheduler.Key
}

// Next builds the fleet for a new worker list. Engines that f already has carry over, with everything that is
// known about them.
func (f *Fleet) Next(workers []api.Worker, group string, newEngine func(*url.URL) *upstream.Engine) *Fleet {
	next := &Fleet{
		Workers:         map[string]bool{},
		Models:          map[string]bool{},
		engines:         map[string]*upstream.Engine{},
		targets:         map[rankOfModel]*scheduler.Target{},
		pools:           map[string][]api.ID{},
		prefixSteps:     map[string]int{},
		pulling:         map[string]bool{},
		shortestContext: math.MaxInt,
	}
	var targets []scheduler.Target // one array, because every decision passes over it
	for _, w := range workers {
		if w.Group == group {
			ranks := next.ranksOf(w, f, newEngine)
			if len(ranks) > 0 && !ranks[0].Draining && w.Role() == api.RolePrefill {
				next.Prefill++
			}
			if len(ranks) == 0 && w.IsPool() {
				next.pools[w.Model] = append(next.pools[w.Model], w.Instance)
			}
			next.addPrefixStep(w)
			targets = append(targets, ranks...)
		}
	}
	for i := range targets {
		next.add(&targets[i])
	}
	next.assignAddresses()
	if len(next.pools) > 0 {
		next.assignPools(workers, group)
	}
	next.Catalog = newCatalog(next.All, f.Catalog)
	return next
}

func (f *Fleet) add(t *scheduler.Target) {
	t.Index = int32(len(f.All))
	f.All = append(f.All, t)
	f.targets[rankOfModel{t.Model, t.Key}] = t
	f.Workers[t.Worker] = true
	f.Models[t.Model] = true
	f.DrainsEnd = max(f.DrainsEnd, t.Period.End)
	f.shortestContext = min(f.shortestContext, t.MaxTokens)
	if t.Unindexed {
		f.Unindexed++
	}
}

func (f *Fleet) addPrefixStep(w api.Worker) {
	switch step, seen := f.prefixSteps[w.Model]; {
	case w.BlockSize == 0: // a stand-in has no scores
	case w.PrefixStep == 0 || seen && step == 0:
		f.prefixSteps[w.Model] = 0
	default:
		f.prefixSteps[w.Model] = max(step, int(w.PrefixStep))
	}
}

// PrefixStep returns the largest api.Worker.PrefixStep of a model's engines and pools, or 0 if one of them has none.
func (f *Fleet) PrefixStep(model string) int { return f.prefixSteps[model] }

// ranksOf returns the ranks of a worker that have a serving URL, in order, and adds their engines.
func (f *Fleet) ranksOf(w api.Worker, old *Fleet, newEngine func(*url.URL) *upstream.Engine) (targets []scheduler.Target) {
	byEngine := map[*upstream.Engine][]uint32{}
	for _, key := range slices.Sorted(maps.Keys(w.Listeners)) {
		l := w.Listeners[key]
		rank, badRank := strconv.ParseUint(key, 10, 32)
		u, badURL := api.ParseServingURL(l.ServingURL)
		if badRank != nil || badURL != nil {
			continue
		}
		e := f.engineAt(u, old, newEngine)
		t := scheduler.Target{
			Key:          scheduler.Key{Worker: string(w.Instance), Rank: uint32(rank)},
			Model:        w.Model,
			RankKey:      key,
			Engine:       e,
			ID:           policy.RankID(string(w.Instance), uint32(rank)),
			Draining:     w.Draining,
			MaxTokens:    math.MaxInt,
			BlockSize:    int(w.BlockSize),
			StreamErr:    StreamFault(l),
			WorkerDigest: w.MetricsID,
			Clears:       l.Clears,
			EngineModel:  e.BaseModel().ID,
			RecordedName: engineapi.RecordedName(l.Maintainers),
			Unindexed:    l.Status == StatusUnindexed || StreamFault(l) != "",
		}
		if e.Abandoned(t.Model, t.RecordedName) {
			// The engine has restarted with another model, so the registration is outdated, and its ranks may be
			// too. The engine serves its new model as one target without scores.
			if len(byEngine[e]) > 0 {
				continue
			}
			t.Model = t.EngineModel
			t.BlockSize = 0
			t.Unindexed = true
		}
		switch out := e.OutForRole(); {
		case out == "":
			t.Period = w.DrainPeriod
		case !w.Draining:
			t.RoleOut = out
			t.Draining = true
		}
		if limit := e.BaseModel().MaxTokens; limit > 0 {
			t.MaxTokens = limit
		}
		f.addPeer(&t, l.Registration)
		targets = append(targets, t)
		byEngine[e] = append(byEngine[e], t.Rank)
	}
	for i := range targets {
		// A vLLM server that fronts only some of the ranks numbers them from 0.
		t := &targets[i]
		if ranks := byEngine[t.Engine]; len(ranks) > 1 {
			t.RankHeader = strconv.FormatUint(uint64(t.Rank-slices.Min(ranks)), 10)
		}
	}
	for e, ranks := range byEngine {
		e.Ranks.Store(slices.Max(ranks) - slices.Min(ranks) + 1)
	}
	slices.SortFunc(targets, func(a, b scheduler.Target) int { return int(a.Rank) - int(b.Rank) })
	return targets
}

// engineAt returns the engine with a URL. If f does not have it yet, engineAt adds the old fleet's engine with
// that URL, or else a new one.
func (f *Fleet) engineAt(u *url.URL, old *Fleet, newEngine func(*url.URL) *upstream.Engine) *upstream.Engine {
	address := u.String()
	if e := f.engines[address]; e != nil {
		return e
	}
	e := old.engines[address]
	if e == nil {
		e = newEngine(u)
	}
	f.engines[address] = e
	f.Engines = append(f.Engines, e)
	if len(e.Models()) == 0 {
		f.WithoutModels++
	}
	return e
}

// Disaggregated reports whether any of the targets is out of service because it runs only prefill or only decode.
func Disaggregated(targets []*scheduler.Target) bool {
	return slices.ContainsFunc(targets, func(t *scheduler.Target) bool { return t.RoleOut != "" })
}

// Fitting returns the targets whose context holds the given number of tokens. If no context does, Fitting returns
// the targets with the longest context, so that an engine decides on the request.
func (f *Fleet) Fitting(targets []*scheduler.Target, tokens int) []*scheduler.Target {
	if tokens <= f.shortestContext {
		return targets
	}
	longest := 0
	for _, t := range targets {
		longest = max(longest, t.MaxTokens)
	}
	return scheduler.Filter(targets, func(t *scheduler.Target) bool { return t.MaxTokens >= min(tokens, longest) })
}

// StreamFault returns why the index cannot read a rank's events. It is "" while the stream works
// or is still connecting.
func StreamFault(l api.Listener) string {
	if l.Status == "pending" || l.Status == "failed" {
		return l.LastError
	}
	return ""
}

// StatusUnindexed replaces the stream status of a rank that has no scores.
const StatusUnindexed = "unindexed"

// Workers is one version of the worker list that the routers of a group serve. It is immutable.
type Workers struct {
	List              []api.Worker
	indexed, standIns *client.WorkerList
}

// ReadWorkers lists a group's workers and its stand-ins. A stand-in is the registration of an engine whose events
// the index cannot read, and becomes an unindexed worker of the group. If nothing has changed, or on an error,
// ReadWorkers returns last, which is nil for the first call.
func ReadWorkers(ctx context.Context, index *client.Client, group string, last *Workers) (*Workers, error) {
	var next Workers
	if last != nil {
		next = *last
	}
	// Read the stand-ins first. A stand-in is unregistered only after its indexed successor is registered, so this
	// order sees at least one of the two.
	var err error
	next.standIns, err = index.RoutingWorkers(ctx, api.UnindexedGroup(group), next.standIns)
	if err != nil {
		return last, err
	}
	next.indexed, err = index.RoutingWorkers(ctx, group, next.indexed)
	if err != nil {
		return last, err
	}
	if last != nil && next.indexed == last.indexed && next.standIns == last.standIns {
		return last, nil
	}
	next.List = withStandIns(next.indexed.Workers, next.standIns.Workers, group)
	return &next, nil
}

func withStandIns(workers, standIns []api.Worker, group string) []api.Worker {
	if len(standIns) == 0 {
		return workers
	}
	indexed := map[string]bool{}
	for _, w := range workers {
		for _, l := range w.Listeners {
			indexed[l.ServingURL] = indexed[l.ServingURL] || w.Group == group
		}
	}
	workers = slices.Clip(workers)
	for _, w := range standIns {
		if l := w.Listeners["0"]; w.Group == api.UnindexedGroup(group) && !indexed[l.ServingURL] {
			l.Status = StatusUnindexed
			w.Group = group
			w.BlockSize = 0
			w.Listeners = map[string]api.Listener{"0": l}
			workers = append(workers, w)
		}
	}
	return workers
}
