package upstream

import (
	"context"
	"encoding/json"
	"math"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// pullFacts is what an engine has shown about its p2p tier.
type pullFacts struct {
	able     atomic.Bool
	nextRead atomic.Int64 // in Unix nanoseconds; math.MaxInt64 once the answer holds until the engine restarts
}

// Pulls reports whether the engine can pull prefixes from its peers, and serve theirs.
func (e *Engine) Pulls() bool { return e.pulls.able.Load() }

// readPulls finds out whether the engine can pull, unless that is known. A new engine that has yet to list its tiers is
// made to run a step, because it needs its pulls most before its first requests.
func (e *Engine) readPulls() {
	now := time.Now()
	due := e.pulls.nextRead.Load()
	retry := now.Add(minMetricsGap).UnixNano()
	if e.Down.Load() || !e.Dialect().Has(request.MayPull) || now.UnixNano() < due || !e.pulls.nextRead.CompareAndSwap(due, retry) {
		return
	}
	ability, err := e.pullAbility()
	if ability == engineapi.TiersUnlisted {
		e.runStep()
		ability, err = e.pullAbility()
	}
	if err != nil {
		return
	}
	able := ability == engineapi.CanPull
	if able || ability == engineapi.CannotPull {
		e.pulls.nextRead.CompareAndSwap(retry, math.MaxInt64)
	}
	if e.pulls.able.Swap(able) != able {
		e.cfg.Relisted(e, able)
	}
}

func (e *Engine) pullAbility() (engineapi.PullAbility, error) {
	ctx, cancel := context.WithTimeout(e.Context, 2*e.cfg.ProbeTimeout)
	defer cancel()
	return e.ownAPI().PullAbility(ctx)
}

// Introduce makes a rank open its session with a source, by a test that names the source.
func (e *Engine) Introduce(model, rankHeader string, source request.Source) error {
	params := json.RawMessage(request.Fields{}.TransferParams(source))
	return e.generate(model, rankHeader, map[string]any{request.TransferField: params})
}

// PulledTokens reads how many tokens the engine has pulled so far, and reports whether it could.
func (e *Engine) PulledTokens() (tokens float64, counted bool) {
	ctx, cancel := context.WithTimeout(e.Context, e.cfg.ProbeTimeout)
	defer cancel()
	return e.ownAPI().PulledTokens(ctx)
}

// PathOf returns where the engine has loaded a listed model or adapter from, or "".
func (e *Engine) PathOf(name string) string {
	for _, m := range e.Models() {
		if m.ID == name {
			return m.Root
		}
	}
	return ""
}
