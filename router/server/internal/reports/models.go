package reports

import (
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// maxModelBytes bounds the models with their names. It is apart from maxBytes, so that models never make a node
	// refuse a router's load and health. modelBytes is an upper bound for one model, without text.
	maxModelBytes = 2 << 20
	modelBytes    = 320
)

// ModelTokens is what the proxies and pickers have routed for one model in the window.
type ModelTokens struct {
	Prompt      uint64
	OtherWorker uint64 // that the best rank held, and the chosen one lacked
	Unscored    uint64 // of requests for which the tokenizer or the index failed
}

func (m *ModelTokens) add(x ModelTokens) {
	m.Prompt += x.Prompt
	m.OtherWorker += x.OtherWorker
	m.Unscored += x.Unscored
}

// modelWindows holds the last windowSteps steps of each model that has tokens in one of them.
type modelWindows struct {
	steps map[catalog.GroupKey]*[windowSteps]ModelTokens
	bytes int
}

func bytesOfModel(key catalog.GroupKey) int {
	return modelBytes + len(key.Model) + len(key.RoutingGroup)
}

// add ignores a new model that does not fit.
func (w *modelWindows) add(step int64, group string, m api.ModelReport) {
	key := catalog.GroupKey{Model: m.Model, RoutingGroup: group}
	if w.steps[key] == nil {
		if m.PromptTokens == 0 || w.bytes+bytesOfModel(key) > maxModelBytes {
			return
		}
		w.steps[key] = new([windowSteps]ModelTokens)
		w.bytes += bytesOfModel(key)
	}
	w.steps[key][step%windowSteps].add(ModelTokens{m.PromptTokens, m.OtherWorkerTokens, m.UnscoredTokens})
}

// advance drops the steps that leave the window between two steps, and the models that have no others.
func (w *modelWindows) advance(from, to int64) {
	for key, steps := range w.steps {
		for s := max(from, to-windowSteps) + 1; s <= to; s++ {
			steps[s%windowSteps] = ModelTokens{}
		}
		if *steps == [windowSteps]ModelTokens{} {
			delete(w.steps, key)
			w.bytes -= bytesOfModel(key)
		}
	}
}

// ByModel returns the tokens of each model that has had requests.
func (t *Table) ByModel() map[catalog.GroupKey]ModelTokens {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance()
	sums := make(map[catalog.GroupKey]ModelTokens, len(t.models.steps))
	for key, steps := range t.models.steps {
		var sum ModelTokens
		for _, step := range steps {
			sum.add(step)
		}
		sums[key] = sum
	}
	return sums
}
