package routing

import (
	"net/http"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
)

// traffic is what has happened since the last report, on one rank or on all. Core.mu guards it.
type traffic struct {
	api.Counts
	changed bool
}

// take returns the counts and begins a new period.
func (t *traffic) take() api.Counts {
	counts := t.Counts
	*t = traffic{Counts: api.Counts{InFlight: counts.InFlight}}
	return counts
}

func (t *traffic) firstToken(bucket int) {
	if missing := bucket + 1 - len(t.FirstTokens); missing > 0 {
		t.FirstTokens = slices.Grow(t.FirstTokens, missing)[:bucket+1]
	}
	t.FirstTokens[bucket]++
	t.changed = true
}

func (t *traffic) ended(x *api.Counts) {
	t.Requests++
	t.Errors += x.Errors
	t.PromptTokens += x.PromptTokens
	t.PredictedTokens += x.PredictedTokens
	t.ReportedPromptTokens += x.ReportedPromptTokens
	t.ReportedTokens += x.ReportedTokens
	t.changed = true
}

// recordFirstTokenLocked measures from the booking, so that the time describes the engine.
func (a *Attempt) recordFirstTokenLocked() {
	if r := a.route; r.generation && r.stream {
		waited := r.core.now() - a.began
		r.core.metrics.firstToken.Observe(waited.Seconds())
		bucket := api.FirstTokenBucket(waited)
		r.core.traffic.firstToken(bucket)
		a.target.state.traffic.firstToken(bucket)
	}
}

// recordEndLocked counts an attempt. A client's own error or departure is no error of the engine.
func (a *Attempt) recordEndLocked(outcome Outcome) {
	var x api.Counts
	s, status := a.target.state, a.finalStatus()
	switch {
	case outcome == Unreachable || outcome == Broken || outcome == Bypassed || Refusal(status) || serverError(status):
		x.Errors = 1
	case a.route.generation && (status == http.StatusOK || status == 0 && outcome == Unobserved):
		prompt := a.route.prompt.Tokens
		x.PromptTokens, x.PredictedTokens = uint64(prompt), uint64(min(max(a.predicted, 0), prompt))
		// Some engines omit a count of 0 from the usage. Ignoring those responses would ignore every miss.
		s.statesCached = s.statesCached || a.scanner.hasCached
		if a.scanner.hasCached || s.statesCached && a.scanner.generated > 0 {
			x.ReportedPromptTokens, x.ReportedTokens = uint64(prompt), uint64(min(a.scanner.cached, prompt))
		}
	}
	a.route.core.traffic.ended(&x)
	s.traffic.ended(&x)
}
