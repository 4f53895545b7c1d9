package routing

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

// maxModelsBytes bounds the JSON of a report's models. That is enough for about 1,500 models with names of usual
// length.
const maxModelsBytes = 384 << 10

// modelTokens sums the successful requests since the last report, by the model of the index.
type modelTokens struct {
	mu   sync.Mutex
	sums map[string]api.ModelReport
}

// add takes an attempt that has ended.
func (m *modelTokens) add(a *Attempt) {
	prompt := a.outcome.Counts.PromptTokens
	if prompt == 0 || a.target.Model == "" {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	sum := m.sums[a.target.Model]
	sum.Model = a.target.Model
	sum.PromptTokens += prompt
	sum.ReportedPromptTokens += a.outcome.Counts.ReportedPromptTokens
	sum.UnpredictedTokens += a.unpredictedHit()
	switch a.scored.Basis {
	case scoring.IndexFailed, scoring.TokenizerFailed, scoring.NoPrompt, scoring.NoEvents:
		sum.UnscoredTokens += prompt
	default:
		sum.OtherWorkerTokens += a.heldElsewhere()
		sum.PulledTokens += a.pulledTokens()
	}
	m.sums[sum.Model] = sum
}

// take returns the sums since the last call, for the busiest models that fit into a report. It also returns an
// upper bound for the size of their JSON.
func (m *modelTokens) take() (models []api.ModelReport, bytes int) {
	const rowBytes = 250 // without the name
	m.mu.Lock()
	sums := m.sums
	m.sums = map[string]api.ModelReport{}
	m.mu.Unlock()
	busiestFirst := func(a, b api.ModelReport) int { return cmp.Compare(b.PromptTokens, a.PromptTokens) }
	for _, sum := range slices.SortedFunc(maps.Values(sums), busiestFirst) {
		size := rowBytes + escapedSize(sum.Model)
		if len(sum.Model) <= api.MaxReportID && bytes+size <= maxModelsBytes && len(models) < api.MaxReportModels {
			models = append(models, sum)
			bytes += size
		}
	}
	return models, bytes
}
