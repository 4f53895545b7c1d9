package pacedfleet

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
)

// Prompt is a request with its right scores: Cached at Worker, and Shared at all others.
type Prompt struct {
	Worker api.ID
	Tokens []uint32
	Cached int
	Shared int
}

func (f *Fleet) prompt(worker int, r request) Prompt {
	shared := f.SharedTokens()
	return Prompt{
		Worker: f.ID(worker),
		Tokens: slices.Concat(f.tokens[:shared], f.tokens[r.start:][:r.stored*f.PageSize]),
		Cached: shared + r.held*f.PageSize,
		Shared: shared,
	}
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

// SystemPrompt returns the tokens that Announce stores.
func SystemPrompt() []uint32 { return slices.Clone(pool().tokens[:SystemTokens]) }

// Scores returns the matched tokens of all workers that have any.
func (c *Config) Scores(p Prompt) map[string]int {
	scores := make(map[string]int, c.Workers)
	for i := 0; i < c.Workers && p.Shared > 0; i++ {
		scores[string(c.ID(i))] = p.Shared
	}
	if p.Cached > 0 {
		scores[string(p.Worker)] = p.Cached
	}
	return scores
}
