package reports

import (
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// maxModelBytes bounds the models with their names. It is apart from maxBytes, so that models never make a node
	// refuse a router's load and health. modelBytes is an upper bound for one model, without text.
	maxModelBytes = 2 << 20
	modelBytes    = 160
)

// ModelTokens sums the api.ModelReport of one model.
type ModelTokens struct {
	Prompt, OtherWorker, Unscored, ReportedPrompt, Unpredicted, Pulled uint64
}

// Add adds x to m.
func (m *ModelTokens) Add(x ModelTokens) {
	m.Prompt += x.Prompt
	m.OtherWorker += x.OtherWorker
	m.Unscored += x.Unscored
	m.ReportedPrompt += x.ReportedPrompt
	m.Unpredicted += x.Unpredicted
	m.Pulled += x.Pulled
}

// modelSums holds the tokens that have not been taken yet. The zero value is empty.
type modelSums struct {
	sums  map[catalog.GroupKey]ModelTokens
	bytes int
}

// add ignores a new model that does not fit.
func (s *modelSums) add(group string, m api.ModelReport) {
	key := catalog.GroupKey{Model: m.Model, RoutingGroup: group}
	sum, known := s.sums[key]
	if !known {
		bytes := modelBytes + len(m.Model) + len(group)
		if m.PromptTokens == 0 || s.bytes+bytes > maxModelBytes {
			return
		}
		s.bytes += bytes
	}
	if s.sums == nil {
		s.sums = map[catalog.GroupKey]ModelTokens{}
	}
	sum.Add(ModelTokens{m.PromptTokens, m.OtherWorkerTokens, m.UnscoredTokens, m.ReportedPromptTokens, m.UnpredictedTokens, m.PulledTokens})
	s.sums[key] = sum
}

// TakeModels returns the tokens that routers have reported for each model since the last call.
func (t *Table) TakeModels() map[catalog.GroupKey]ModelTokens {
	t.mu.Lock()
	defer t.mu.Unlock()
	sums := t.models.sums
	t.models = modelSums{}
	return sums
}
