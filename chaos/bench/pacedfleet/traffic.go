package pacedfleet

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// Announce has worker i store the system prompt.
func (f *Fleet) Announce(i int) {
	for tier := range f.tiers {
		f.publish(f.workers[i], update{tier: tier, stored: f.system()})
	}
}

func (f *Fleet) system() span { return span{to: SystemTokens / f.PageSize} }

// Prefill has worker i start a request, and returns the block operations. It announces the system
// prompt if that is due, and must precede Mark.
func (f *Fleet) Prefill(i int) int {
	w := f.workers[i]
	if w.sequence == 0 {
		f.Announce(i)
	}
	blocks := w.scale * (f.PromptBlocks/4 + 1 + f.random.IntN(f.PromptBlocks*3/2))
	if w.turns <= 0 || w.newest().stored+blocks+f.Batches > min(w.scale*f.Capacity, maxTokens/f.PageSize) {
		f.begin(w)
	}
	w.turns--
	return f.grow(w, blocks, f.Group.keptOfPrompt())
}

// Complete has worker i serve a whole request, and returns the block operations.
func (f *Fleet) Complete(i int) int { return f.Prefill(i) + f.answer(f.workers[i]) }

func (f *Fleet) answer(w *worker) (operations int) {
	for phase := 1; phase < f.Batches; phase++ {
		operations += f.decode(w, phase)
	}
	return operations
}

// decode publishes a batch of one block. phase counts the batches since the prompt.
func (f *Fleet) decode(w *worker, phase int) int {
	if phase == f.Batches-1 {
		return f.grow(w, 1, f.Group.keptOfAnswer())
	}
	return f.grow(w, 1, 0)
}

// begin adds an empty request to the worker's caches.
func (f *Fleet) begin(w *worker) {
	f.requests += f.Parts
	switch {
	case f.Turns > 0:
		for w.hasFirstToken(f.tokens, startOf(f.requests)) || w.host.hasFirstToken(f.tokens, startOf(f.requests)) {
			f.requests += f.Parts
		}
		w.turns = f.Turns
		if len(w.cached) == 0 { // so that the workers' conversations end at different times
			w.turns -= f.random.IntN(f.Turns)
		}
	case w.history != nil:
		for w.sharesFirstToken(startOf(f.requests)) {
			f.requests += f.Parts
		}
		w.beginTrail(startOf(f.requests))
	case f.PageSize == 1:
		for w.hasFirstToken(f.tokens, startOf(f.requests)) {
			f.requests += f.Parts
		}
	}
	r := request{start: startOf(f.requests), begun: time.Now()}
	for tier := range f.tiers {
		c := w.tier(tier)
		c.cached = append(c.cached, r)
	}
}

// Step publishes the next batch of the next worker, and returns its block operations.
func (f *Fleet) Step() int {
	i := f.order[f.steps%len(f.order)]
	f.steps++
	w := f.workers[i]
	if w.phase = (w.phase + 1) % f.Batches; w.phase == 0 || len(w.cached) == 0 {
		return f.Prefill(i)
	}
	return f.decode(w, w.phase)
}

// SetWeights gives worker i weights[i] turns in each round of Step.
func (f *Fleet) SetWeights(weights []int) {
	f.order = f.order[:0]
	for i, n := range weights {
		f.order = append(f.order, slices.Repeat([]int{i}, n)...)
	}
	f.random.Shuffle(len(f.order), func(i, j int) { f.order[i], f.order[j] = f.order[j], f.order[i] })
}

// grow adds blocks to the newest request, of which the state group keeps the last window.
func (f *Fleet) grow(w *worker, blocks, window int) (operations int) {
	stored := w.newest().stored + blocks
	for tier, capacity := range f.tiers {
		c, end := w.tier(tier), stored
		if tier != indexer.Device && f.Chunk > 0 {
			end -= end % f.Chunk
		}
		if added := end - c.newest().stored; added > 0 {
			u := c.grow(tier, added, window, w.scale*capacity)
			operations += u.operations()
			f.publish(w, u)
		}
	}
	w.extendTrails()
	f.published.Operations += operations
	return operations
}
