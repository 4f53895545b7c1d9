package routing

import (
	"cmp"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

// countHits defines the hit rates, for a generation that an engine has accepted. Reports and metrics
// only sum its counts. A request without a prediction counts as a predicted miss.
func (a *Attempt) countHits(c *api.Counts) {
	s := &a.scanner
	prompt := a.promptTokens()
	ofPrompt := func(tokens int) uint64 { return uint64(min(max(tokens, 0), prompt)) }
	c.PromptTokens = uint64(prompt)
	c.BestTokens = ofPrompt(a.predicted.Best)
	c.PredictedTokens = ofPrompt(a.predicted.Expected)
	// Some engines omit the count of cached tokens when it is 0. Until such an engine's first hit, it looks like
	// one that never reports the count, so its predicted misses are set aside in EarlyMisses and added later.
	usage := a.target.Engine.Usage(a.route.path)
	switch {
	case !a.route.work.ReportsItsHit():
	case s.HasCached || usage.StatesCached.Load() && s.Generated > 0:
		usage.StatesCached.Store(true)
		c.ReportedPromptTokens = c.PromptTokens + usage.EarlyMisses.Swap(0)
		c.ReportedPredictedTokens = c.PredictedTokens
		c.ReportedTokens = ofPrompt(s.Cached)
		c.BestTokens = max(c.BestTokens, c.ReportedTokens) // a hit was possible, even if no score showed it
	case s.Generated == 0: // the response has no usage
	case a.predicted.Expected == 0:
		usage.EarlyMisses.Add(c.PromptTokens)
	default: // a predicted hit went unreported, so the earlier responses may not have been misses either
		usage.EarlyMisses.Store(0)
	}
}

// promptTokens returns the prompt's length. It prefers the router's exact count, then the engine's count, and then
// an estimate.
func (a *Attempt) promptTokens() int {
	if a.predicted.Counted {
		return a.predicted.Prompt
	}
	return cmp.Or(a.scanner.PromptTokens(), a.scored.Counted(), a.predicted.Prompt)
}

// correctLength tells the policy the length of a prompt that was scored by its head, once that is known.
func (a *Attempt) correctLength() {
	known := cmp.Or(a.scanner.PromptTokens(), a.scored.Counted())
	if p := &a.predicted; p.Exact && !p.Counted && known > 0 {
		a.booking.Counted(known)
	}
}

// heldElsewhere returns the tokens that the model's best rank held and the chosen rank lacked. The engine's own
// count of cached tokens is used too, because the chosen rank may have had no score, or its events may still have
// been under way.
func (a *Attempt) heldElsewhere() uint64 {
	c := &a.outcome.Counts
	if a.predicted.Expected < 0 && c.ReportedPromptTokens == 0 {
		return 0
	}
	best := min(uint64(a.predicted.BestOfModel), c.PromptTokens)
	predicted := c.PredictedTokens
	if c.ReportedPromptTokens > 0 { // a pull that has missed leaves the tokens on the other rank
		predicted -= min(uint64(a.predicted.Pulled), predicted)
	}
	return best - min(best, max(predicted, c.ReportedTokens))
}

// pulledTokens returns the tokens that the rank has pulled from its source: by the engine's count of cached tokens, or
// else as predicted.
func (a *Attempt) pulledTokens() uint64 {
	p := &a.predicted
	if a.outcome == nil || a.outcome.Counts.ReportedPromptTokens == 0 {
		return uint64(min(p.Pulled, a.promptTokens()))
	}
	withoutPull := max(p.Expected-p.Pulled, 0)
	return uint64(max(min(int(a.outcome.Counts.ReportedTokens), p.Offered)-withoutPull, 0))
}

// unpredictedHit returns the tokens that the engine has hit beyond the score of the model's best rank.
func (a *Attempt) unpredictedHit() uint64 {
	reported := a.outcome.Counts.ReportedTokens
	return reported - min(reported, uint64(a.predicted.BestOfModel))
}

// expectPool lets the policy learn from the response whether the rank loads from its pool. A partial or stale
// score may be too high or too low, so the response then shows nothing. Neither does a response without a
// prediction, or with a pull.
func (a *Attempt) expectPool() {
	p := &a.predicted
	if p.Pooled > 0 && p.Offered == 0 {
		marked := p.Basis == scoring.Partial || p.Basis == scoring.Stale
		a.booking.ExpectRemote(a.route.request.Prompt, p.Own, p.Pooled, !marked && p.Tokens >= 0)
		a.booking.DoubtRemote(p.PoolDoubt.TooHigh || p.OwnDoubt.TooHigh)
	}
}

// compareUsage corrects the conversation's memory by the engine's token counts. It also records a hit that the
// index did not know of, which suggests a silent tier.
func (a *Attempt) compareUsage() {
	c := &a.outcome.Counts
	if c.PromptTokens > 0 && a.scanner.PromptTokens() > 0 {
		a.scored.Measured(a.target, int(c.PromptTokens))
	}
	if c.ReportedPromptTokens == 0 {
		return
	}
	a.scored.Check(a.predicted, a.scanner.Cached)
	// A pool scores too low until its hashes are resolved, so a rank's pool may explain any excess.
	if a.target.Pool != scheduler.NoPool && a.booking.RemoteTrusted {
		a.outcome.Compared = true
		return
	}
	// The events of a recent request may still have been under way, so its credit counts as known. That credit is
	// rounded down to a stride, hence the tolerance below.
	excess := int(c.ReportedTokens) - max(a.predicted.Tokens, a.predicted.Pooled, a.booking.Credited)
	trusted := a.predicted.Exact && a.predicted.Basis == scoring.Cache && !a.predicted.OwnDoubt.TooLow
	trusted = trusted && a.predicted.Offered == 0 // the source may have held more than its score by then
	a.outcome.Compared = trusted
	if trusted && excess > policy.Stride {
		a.outcome.Unannounced = excess
		a.route.core.unannounced(uint64(excess))
	}
}

// doubt returns the value of the header X-Kvcluster-Doubt: the directions in which the prediction may be wrong for
// a lasting reason, or "".
func (a *Attempt) doubt() string {
	p := &a.predicted
	usesPool := a.booking.LoadsRemote
	var directions []string
	silentTier := p.OwnDoubt.SilentTier || a.booking.SilentTier
	if p.OwnDoubt.TooLow || usesPool && p.PoolDoubt.TooLow || p.SourceDoubt.TooLow || silentTier {
		directions = append(directions, "too_low")
	}
	if p.Own > 0 && p.OwnDoubt.TooHigh || p.Tokens > p.Own && p.PoolDoubt.TooHigh || p.Pulled > 0 && p.SourceDoubt.TooHigh {
		directions = append(directions, "too_high")
	}
	return strings.Join(directions, ", ")
}
