package pacedfleet

import (
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
)

// Prompt is a request with its right scores: Cached at Worker, and Shared at all others.
// At page size 1, another worker may hold a little more by chance, which Scores includes.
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

// Scores returns the matched tokens of all workers that have any. The fleet must not have played since it gave p.
func (f *Fleet) Scores(p Prompt) map[string]int {
	scores := make(map[string]int, f.Workers)
	for i, w := range f.workers {
		score := p.Shared
		if f.ID(i) == p.Worker {
			score = p.Cached
		} else if f.PageSize == 1 { // larger blocks of different requests are never equal
			score += f.matchedByChance(w, p.Tokens[p.Shared:])
		}
		if score > 0 {
			scores[string(f.ID(i))] = score
		}
	}
	return scores
}

// matchedByChance returns how many leading tokens of another worker's request w holds as a part of its own.
func (f *Fleet) matchedByChance(w *worker, tokens []uint32) (longest int) {
	for _, r := range w.cached {
		n := 0
		for n < min(r.held, len(tokens)) && f.tokens[r.start+n] == tokens[n] {
			n++
		}
		longest = max(longest, n)
	}
	return longest
}
