package reports

import (
	"cmp"
	"math"

	"github.com/kvcluster/kvcluster/router/api"
)

// tally is a sum of api.Counts, without the requests in flight.
type tally struct {
	requests, errors, prompt, predicted, reportedPrompt, reported uint64
	best, reportedPredicted                                       uint64
	firstTokens                                                   [api.FirstTokenBuckets]uint32
}

func tallyOf(c *api.Counts) tally {
	t := tally{
		requests:          c.Requests,
		errors:            c.Errors,
		prompt:            c.PromptTokens,
		predicted:         c.PredictedTokens,
		reportedPrompt:    c.ReportedPromptTokens,
		reported:          c.ReportedTokens,
		best:              c.BestTokens,
		reportedPredicted: c.ReportedPredictedTokens,
	}
	copy(t.firstTokens[:], c.FirstTokens)
	return t
}

func (t *tally) add(x *tally) {
	t.requests += x.requests
	t.errors += x.errors
	t.prompt += x.prompt
	t.predicted += x.predicted
	t.reportedPrompt += x.reportedPrompt
	t.reported += x.reported
	t.best += x.best
	t.reportedPredicted += x.reportedPredicted
	for i, n := range &x.firstTokens {
		t.firstTokens[i] += n
	}
}

func (t *tally) traffic(inFlight uint64) api.Traffic {
	return api.Traffic{
		Requests:                t.requests,
		Errors:                  t.errors,
		InFlight:                inFlight,
		PromptTokens:            t.prompt,
		PredictedTokens:         t.predicted,
		ReportedPromptTokens:    t.reportedPrompt,
		ReportedTokens:          t.reported,
		BestTokens:              t.best,
		ReportedPredictedTokens: t.reportedPredicted,
		FirstTokenP50Ms:         t.firstTokenMs(0.5),
		FirstTokenP90Ms:         t.firstTokenMs(0.9),
	}
}

// firstTokenMs estimates a quantile by interpolation within its bucket. It is 0 without samples.
func (t *tally) firstTokenMs(quantile float64) float64 {
	left := 0.0
	for _, n := range &t.firstTokens {
		left += float64(n)
	}
	left *= quantile
	for i, n := range &t.firstTokens {
		if n > 0 && left <= float64(n) {
			return math.Round(10*api.FirstTokenBoundMs(float64(i-1)+left/float64(n))) / 10
		}
		left -= float64(n)
	}
	return 0
}

// window holds a tally for each of the last windowSteps steps. Step numbers never decrease.
type window struct {
	latest int64 // the step of the last add
	steps  [windowSteps]tally
}

func (w *window) add(step int64, t *tally) {
	for s := max(w.latest, step-windowSteps) + 1; s <= step; s++ {
		w.steps[s%windowSteps] = tally{}
	}
	w.latest = step
	w.steps[step%windowSteps].add(t)
}

// traffic sums the window that ends with a step.
func (w *window) traffic(step int64, inFlight uint64) api.Traffic {
	var sum tally
	for s := max(0, step-windowSteps+1); s <= w.latest; s++ {
		sum.add(&w.steps[s%windowSteps])
	}
	return sum.traffic(inFlight)
}

// clientWindow is a window of api.Clients.
type clientWindow struct {
	numbers [windowSteps]int64 // of steps
	steps   [windowSteps]api.Clients
	last    api.Clients // for the fields that are states
}

func addClients(to *api.Clients, c api.Clients) {
	to.Requests += c.Requests
	to.Failed += c.Failed
	to.Rejected += c.Rejected
	to.Routed += c.Routed
	to.Unscored += c.Unscored
	to.RoutingMicros += c.RoutingMicros
	to.UnannouncedHits += c.UnannouncedHits
	to.UnannouncedTokens += c.UnannouncedTokens
	to.LastFailure = cmp.Or(c.LastFailure, to.LastFailure)
	to.LastRejection = cmp.Or(c.LastRejection, to.LastRejection)
}

func (w *clientWindow) add(step int64, c api.Clients) {
	i := step % windowSteps
	if w.numbers[i] != step {
		w.numbers[i] = step
		w.steps[i] = api.Clients{}
	}
	addClients(&w.steps[i], c)
	w.last = c
}

func (w *clientWindow) sum(step int64) api.Clients {
	sum := api.Clients{
		ModelsWithoutWorkers: w.last.ModelsWithoutWorkers,
		RouteWithoutScores:   w.last.RouteWithoutScores,
		DynamoFault:          w.last.DynamoFault,
		HistoryRewritten:     w.last.HistoryRewritten,
	}
	for s := max(0, step-windowSteps+1); s <= step; s++ {
		if w.numbers[s%windowSteps] == s {
			addClients(&sum, w.steps[s%windowSteps])
		}
	}
	return sum
}
