package pacedfleet

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Case is a query with the right response, for every Engine and tier.
type Case struct {
	Query  client.Query
	Worker api.ID
	// Own is what Worker holds of the prompt, and Others what each other worker does.
	Own, Others Holding
}

// Holding is what one worker holds of a prompt.
type Holding struct {
	api.Tiers
	Prefixes api.Prefixes
}

// Of returns what a worker holds.
func (c *Case) Of(worker api.ID) Holding {
	if worker == c.Worker {
		return c.Own
	}
	return c.Others
}

// Holders returns the number of workers that have a score, or a prefix if those count.
func (c *Case) Holders(workers int, prefixes bool) (n int) {
	holds := func(h Holding) bool { return h.Disk > 0 || prefixes && h.Prefixes != api.Prefixes{} }
	if holds(c.Own) {
		n++
	}
	if holds(c.Others) {
		n += workers - 1
	}
	return n
}

// NewCases has worker i serve a conversation of Turns prompts of the mean length, which its cache must hold.
// It returns three prompts, whose lengths are therefore the same for every Engine: that conversation, three quarters
// of it, which end between two checkpoints, and the oldest one of the largest tier, which is being evicted.
func (f *Fleet) NewCases(i int) []Case {
	w := f.workers[i]
	f.begin(w)
	for range max(1, f.Turns) {
		f.grow(w, w.scale*f.PromptBlocks, f.Group.keptOfPrompt())
		f.answer(w)
	}
	w.turns = 0
	var oldest request
	for tier := range f.tiers {
		oldest = w.tier(tier).cached[0]
	}
	start, blocks := w.newest().start, w.newest().stored
	return []Case{f.caseOf(i, start, blocks), f.caseOf(i, start, blocks*3/4), f.caseOf(i, oldest.start, blocks)}
}

// NewCaseOf is NewCases for one prompt of a given length, a multiple of the block size. It is a part of the system
// prompt, or that and the conversation, which is cut or continued.
func (f *Fleet) NewCaseOf(i, tokens int) Case {
	f.NewCases(i)
	if shared := f.SharedTokens(); tokens >= shared {
		return f.caseOf(i, f.workers[i].newest().start, (tokens-shared)/f.PageSize)
	}
	c := f.caseOf(i, 0, 0)
	c.Query.Tokens = c.Query.Tokens[:tokens+f.Lookahead]
	score := uint64(tokens)
	if f.Group.exists() && f.Group.Interval == 0 { // the only checkpoint is at the end of the system prompt
		score = 0
	}
	h := &c.Others
	h.Tiers = api.Tiers{GPU: score, CPU: score, Disk: score}
	h.Prefixes = api.Prefixes{FullAttention: uint64(tokens), CPU: min(h.Prefixes.CPU, score), Disk: min(h.Prefixes.Disk, score)}
	c.Own = c.Others
	return c
}

// caseOf returns the first blocks of the request at start.
func (f *Fleet) caseOf(i, start, blocks int) Case {
	shared := f.SharedTokens()
	tokens := slices.Concat(f.tokens[:shared], f.tokens[start:][:blocks*f.PageSize+f.Lookahead])
	copy(tokens[shared:], f.tokens[SystemTokens:][:f.Lookahead])
	q := f.Query(tokens)
	q.Lora = f.Adapter
	for block := 0; f.Images && block < blocks; block += imageDistance {
		q.Multimodal = append(q.Multimodal, client.Media{
			Identifier: imageName(start, block),
			Offset:     shared + block*f.PageSize,
			Length:     min(imageBlocks, blocks-block) * f.PageSize,
		})
	}
	w := f.workers[i]
	return Case{Query: q, Worker: f.ID(i), Own: f.holding(w, start, blocks), Others: f.holding(w, start, 0)}
}

func (f *Fleet) holding(w *worker, start, blocks int) Holding {
	var prefixes, scores [indexer.NumTiers]uint64
	tokens := func(blocks int) uint64 { return uint64(f.SharedTokens() + blocks*f.PageSize) }
	for tier := range f.tiers {
		r := w.tier(tier).find(start)
		held := min(r.held, blocks)
		if tier == indexer.Device {
			prefixes[tier] = tokens(held)
			scores[tier] = tokens(f.Group.resumable(r, held))
			continue
		}
		loadable := f.Group.resumable(r, held-held%max(1, f.Chunk))
		prefixes[tier] = tokens(loadable)
		if tokens(loadable-f.Chunk) >= scores[indexer.Device] { // vLLM loads nothing unless it gains a whole chunk
			scores[tier] = prefixes[tier]
		}
	}
	return Holding{
		Tiers:    api.Tiers{GPU: scores[indexer.Device], CPU: slices.Max(scores[:indexer.Disk]), Disk: slices.Max(scores[:])},
		Prefixes: api.Prefixes{FullAttention: prefixes[indexer.Device], CPU: prefixes[indexer.Host], Disk: prefixes[indexer.Disk]},
	}
}
