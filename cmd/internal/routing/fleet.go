package routing

import (
	"math"
	"net/http"
	"slices"
	"strconv"
	"sync"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/affinity"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/peers"
	"github.com/kvcluster/kvcluster/router/api"
)

type targetKey struct {
	worker string
	rank   uint32
}

func (k targetKey) peerKey() peers.Rank { return peers.Rank{Worker: k.worker, Rank: k.rank} }

// target is one rank of a worker in one fleet. The fields that every decision reads come first.
type target struct {
	engine    *engine
	state     *rankState
	id        uint64 // affinity.RankID
	index     int32  // in fleet.all
	draining  bool
	unindexed bool   // it has no scores; see static.go
	maxTokens int    // its context length; math.MaxInt if unknown
	streamErr string // why its event stream is dead; "" = it is not

	targetKey
	model      string
	rankKey    string
	rankHeader string // "" if the engine serves only this rank
}

// fleet is an immutable view of the workers that have a serving URL.
type fleet struct {
	engines map[string]*engine // by URL
	targets map[targetKey]*target
	all     []*target // in the order of the worker list
	servers []*engine // the values of engines, in that order
	catalog *catalog

	shortestContext int
	withoutModels   int // engines whose model list is not known
	unindexed       int // targets

	numberings sync.Map // a cache: model to *numbering
}

// Ready returns nil if a worker can receive requests.
func (c *Core) Ready() *Error {
	f, err := c.routable()
	if err == nil && !slices.ContainsFunc(f.all, func(t *target) bool { return !t.draining }) {
		return ErrNoEngine
	}
	if err == nil && c.cfg.Static != nil && !c.anyResponsive(f) {
		return errEnginesDown
	}
	return err
}

func (c *Core) routable() (*fleet, *Error) {
	f := c.fleet.Load()
	switch {
	case c.cfg.Static != nil && (f == nil || len(f.all) == 0):
		return nil, errEnginesDown
	case f == nil:
		return nil, Errorf(http.StatusServiceUnavailable, "no_workers", "the worker list has not been read yet; check --server")
	case len(f.all) == 0:
		return nil, Errorf(http.StatusServiceUnavailable, "no_workers",
			"no worker of routing group %q has a serving URL; add one with: kvcluster register http://ENGINE:PORT", c.cfg.Group)
	}
	return f, nil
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

// next builds the fleet for a worker list. Engines carry over from f. The targets lack their state.
func (f *fleet) next(workers []api.Worker, group string, current bool) *fleet {
	next := &fleet{engines: map[string]*engine{}, targets: map[targetKey]*target{}, shortestContext: math.MaxInt}
	var targets []target // one array, because every decision passes over it
	for _, w := range workers {
		if w.Group == group {
			targets = append(targets, next.ranksOf(w, f)...)
		}
	}
	dead := 0
	for i := range targets {
		t := &targets[i]
		t.index, next.all, next.targets[t.targetKey] = int32(i), append(next.all, t), t
		next.shortestContext = min(next.shortestContext, t.maxTokens)
		if t.streamErr != "" {
			dead++
		}
		if t.unindexed {
			next.unindexed++
		}
	}
	next.catalog = newCatalog(next.all, f.catalog)
	// If most streams are dead, the fault is likely on the index's side of the network.
	if !current || 2*dead > len(next.all) {
		for _, t := range next.all {
			t.streamErr = ""
		}
	}
	return next
}

// ranksOf returns the ranks of a worker that have a serving URL, in order, and adds their engines.
func (f *fleet) ranksOf(w api.Worker, old *fleet) (targets []target) {
	byEngine := map[*engine][]uint32{}
	for key, l := range w.Listeners {
		rank, badRank := strconv.ParseUint(key, 10, 32)
		u, badURL := api.ParseServingURL(l.ServingURL)
		if badRank != nil || badURL != nil {
			continue
		}
		address := u.String()
		e := f.engines[address]
		if e == nil {
			if e = old.engines[address]; e == nil {
				e = newEngine(u)
			}
			f.engines[address], f.servers = e, append(f.servers, e)
			if len(e.models()) == 0 {
				f.withoutModels++
			}
		}
		t := target{
			targetKey: targetKey{string(w.Instance), uint32(rank)}, model: w.Model, rankKey: key, engine: e,
			id: affinity.RankID(string(w.Instance), uint32(rank)), draining: w.Draining, maxTokens: math.MaxInt,
			streamErr: StreamFault(l), unindexed: l.Status == statusUnindexed,
		}
		if limit := e.baseModel().MaxTokens; limit > 0 {
			t.maxTokens = limit
		}
		targets, byEngine[e] = append(targets, t), append(byEngine[e], t.rank)
	}
	for i := range targets {
		// A vLLM server that fronts only some of the ranks numbers them from 0.
		if t, ranks := &targets[i], byEngine[targets[i].engine]; len(ranks) > 1 {
			t.rankHeader = strconv.FormatUint(uint64(t.rank-slices.Min(ranks)), 10)
		}
	}
	slices.SortFunc(targets, func(a, b target) int { return int(a.rank) - int(b.rank) })
	return targets
}
