package pacedfleet

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
)

// Prompt is a request with its right scores: Cached at Worker, and SystemTokens at all others.
type Prompt struct {
	Worker api.ID
	Tokens []uint32
	Cached int
}

func (f *Fleet) prompt(worker int, r request) Prompt {
	tokens, pageSize := f.tokens, f.PageSize
	return Prompt{ID(worker), slices.Concat(tokens[:SystemTokens], tokens[r.start:][:r.stored*pageSize]), SystemTokens + r.held*pageSize}
}

// Newest returns the request that worker i is serving.
func (f *Fleet) Newest(i int) Prompt {
	return f.prompt(i, *f.workers[i].newest())
}

// Samples returns n prompts from all over the fleet: in turn a worker's newest, its oldest, which
// is being evicted, and one that it has evicted.
func (f *Fleet) Samples(n int) (out []Prompt) {
	for k := range n {
		i := k * f.Workers / n
		w := f.workers[i]
		out = append(out, f.prompt(i, []request{w.cached[len(w.cached)-1], w.cached[0], w.evicted}[k%3]))
	}
	return out
}

// Scores returns the matched tokens of all workers.
func (p Prompt) Scores(workers int) map[string]int {
	scores := make(map[string]int, workers)
	for i := range workers {
		scores[string(ID(i))] = SystemTokens
	}
	scores[string(p.Worker)] = p.Cached
	return scores
}

// SystemPrompt returns the tokens that Announce stores.
func SystemPrompt() []uint32 { return slices.Clone(pool().tokens[:SystemTokens]) }
