package upstream

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// pullFacts is what an engine has shown about its p2p tier.
type pullFacts struct {
	weights  atomic.Pointer[engineapi.Weights] // nil unless the engine can pull
	nextRead atomic.Int64                      // in Unix nanoseconds; math.MaxInt64 once the answer holds until the engine restarts
}

// PullWeights returns the evidence of the engine's weights if it can pull prefixes from its peers, and serve theirs.
// Otherwise it returns nil. Each process of the engine has its own pointer.
func (e *Engine) PullWeights() *engineapi.Weights { return e.pulls.weights.Load() }

// DoubtPulls ends the pulls from and to an engine that may be restarting, until Relist has sampled its weights again.
func (e *Engine) DoubtPulls() {
	e.pulls.nextRead.Store(0)
	e.setWeights(nil)
}

func (e *Engine) setWeights(w *engineapi.Weights) {
	if e.pulls.weights.Swap(w) != w {
		e.cfg.Relisted(e, true)
	}
}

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
	if err != nil || ability != engineapi.CanPull && ability != engineapi.CannotPull {
		return
	}
	var weights *engineapi.Weights
	if ability == engineapi.CanPull {
		weights, err = e.sampleWeights()
	}
	if err != nil && !errors.Is(err, engineapi.ErrNoResponse) { // the health probe reports an engine that does not respond
		e.cfg.Warn("cannot sample an engine's log-probabilities to compare its weights, so it gets no pulls; check its --max-logprobs",
			"engine", e.URL.String(), "error", err)
	}
	if err == nil && e.pulls.nextRead.CompareAndSwap(retry, math.MaxInt64) { // otherwise the answer may come from an earlier process
		e.setWeights(weights)
	}
}

func (e *Engine) sampleWeights() (*engineapi.Weights, error) {
	ctx, cancel := context.WithTimeout(e.Context, generateTimeouts*e.cfg.ProbeTimeout)
	defer cancel()
	return e.ownAPI().SampleWeights(ctx, e.BaseModel().ID)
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
