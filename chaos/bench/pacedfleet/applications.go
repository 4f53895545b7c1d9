package pacedfleet

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
)

// Application has a system prompt of its own at one worker, with vLLM's real hashes. The worker never evicts that
// prompt or its conversations, and Held does not count them.
type Application struct {
	Worker int
	prompt span
}

// NewApplication has a worker store a new system prompt.
func (f *Fleet) NewApplication(worker int) Application {
	prompt := f.newSpan(SystemTokens)
	prompt.hashes = enginehash.AppendPickled(nil, enginehash.DefaultSeed, "", f.tokensOf(prompt), f.PageSize)
	f.pin(worker, prompt)
	return Application{worker, prompt}
}

// SystemPromptOf returns the tokens of an application's system prompt.
func (f *Fleet) SystemPromptOf(a Application) []uint32 { return f.tokensOf(a.prompt) }

// Converse stores a new conversation of an application, and returns its whole prompt.
func (f *Fleet) Converse(a Application, tokens int) []uint32 {
	s := f.newSpan(tokens)
	s.below = a.prompt.hash(a.prompt.to - 1)
	f.pin(a.Worker, s)
	return slices.Concat(f.tokensOf(a.prompt), f.tokensOf(s))
}

func (f *Fleet) newSpan(tokens int) span {
	f.requests += f.Parts
	return span{start: startOf(f.requests), to: tokens / f.PageSize}
}

func (f *Fleet) tokensOf(s span) []uint32 { return f.tokens[s.start:][:s.to*f.PageSize] }

func (f *Fleet) pin(worker int, s span) {
	w := f.workers[worker]
	w.pinned = append(w.pinned, s)
	f.publish(w, update{stored: s})
}
