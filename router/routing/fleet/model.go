package fleet

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// Model is what a request's model and adapter names select: one cache namespace, and the ranks that serve it. If
// the engines of several models serve the name, as during an upgrade, the Model is the union of its Parts.
type Model struct {
	Base, Lora string // Base is "" if it is unknown; the request is then not scored
	Targets    []*scheduler.Target
	Serving    []*scheduler.Target // the targets that are not draining
	Context    int                 // the longest context of the targets; 0 = unknown
	Unlisted   bool                // no engine lists the adapter, but an engine may have loaded it since, or may load it on demand
	Dialects   request.Dialect     // the traits that any of its engines has
	BlockSize  int                 // in the index; 0 = unknown
	Parts      []Model             // nil, or at least two models without a common rank; Base is then ""
	card       engineapi.Model
}

func (m *Model) add(t *scheduler.Target) {
	m.Targets = append(m.Targets, t)
	m.Context = max(m.Context, t.Engine.BaseModel().MaxTokens)
	m.Dialects |= t.Engine.Dialect()
	m.BlockSize = max(m.BlockSize, t.BlockSize)
	if !t.Draining {
		m.Serving = append(m.Serving, t)
	}
}

// withUnlisted returns the same ranks for an adapter that none of them lists.
func (m Model) withUnlisted(adapter string) Model {
	m.Lora = adapter
	m.Unlisted = true
	if m.Base == "" || len(adapter) > maxAdapterName {
		m.Base = ""
		m.Lora = ""
	}
	return m
}

// union combines one or more parts into one Model. The result has an adapter only if all parts have the same one.
func union(parts []Model) Model {
	if len(parts) == 1 {
		return parts[0]
	}
	m := Model{Lora: parts[0].Lora, Unlisted: parts[0].Unlisted, Parts: parts}
	for _, part := range parts {
		if part.Lora != m.Lora {
			m.Lora = ""
		}
		m.Targets = append(m.Targets, part.Targets...)
		m.Serving = append(m.Serving, part.Serving...)
		m.Context = max(m.Context, part.Context)
		m.Dialects |= part.Dialects
	}
	return m
}

// meanings lists the models that one name selects, in the order of the worker list. A name has several meanings if
// the engines of different models serve it.
type meanings []*Model

// with adds t to the meaning for t's base model, or for its adapter lora if that is not empty.
func (all meanings) with(lora string, card engineapi.Model, t *scheduler.Target) meanings {
	i := slices.IndexFunc(all, func(m *Model) bool { return m.Base == t.Model && m.Lora == lora })
	if i < 0 {
		i = len(all)
		all = append(all, &Model{Base: t.Model, Lora: lora})
	}
	m := all[i]
	if m.card.JSON == nil {
		m.card = card
	}
	m.add(t)
	return all
}

// withoutRepeatedRanks handles a rank that is registered under several models, which would otherwise be two
// candidates for one request. The rank stays in only one meaning, preferably one in which it is not draining.
func (all meanings) withoutRepeatedRanks() (kept meanings) {
	type rank struct {
		engine *upstream.Engine
		header string
	}
	chosen := map[rank]*scheduler.Target{}
	for _, m := range all {
		for _, t := range m.Targets {
			if first := chosen[rank{t.Engine, t.RankHeader}]; first == nil || first.Draining {
				chosen[rank{t.Engine, t.RankHeader}] = t
			}
		}
	}
	for _, m := range all {
		for _, t := range m.Targets {
			if chosen[rank{t.Engine, t.RankHeader}].Model == t.Model {
				kept = kept.with(m.Lora, m.card, t)
			}
		}
	}
	return kept
}

func (all meanings) hasBaseModel() bool {
	return slices.ContainsFunc(all, func(m *Model) bool { return m.Lora == "" })
}
