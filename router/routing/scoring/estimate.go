package scoring

import (
	"hash/maphash"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// Hit rates refer to whole prompts, so a turn that is scored by its prefix needs estimates for the
// rest. Routing does not use them.

// reply is the place of the model's last reply in a prompt, in tokens. The engine that generated it
// holds it, unless the template or the client has changed it.
type reply struct {
	template uint64 // History.Template
	from, to int
	block    int
}

// estimateWhole sets the length of a prompt with a remembered prefix, and returns the tokens that its home holds.
func (p *pass) estimateWhole() (cached int) {
	p.out.tokens = p.q.Prompt.Tokens
	if p.known.tokens > 0 && p.known.bytes > 0 {
		p.out.tokens = p.known.tokens * p.history.Last().Bytes / p.known.bytes
	}
	p.out.reply = p.findReply()
	return p.cachedUpTo(p.out.reply)
}

// cachedUpTo returns the end of the previous prompt, or of the reply if engines have hit those of its template.
func (s *Scorer) cachedUpTo(at reply) int {
	if hit, _ := s.replies.Get(at.template); hit {
		return at.to
	}
	return at.from
}

// findReply divides the tokens after the latest turn of known length by the bytes of their messages.
func (p *pass) findReply() reply {
	tokens := p.known.tokens
	bytes := p.known.bytes
	if tokens == 0 || bytes == 0 {
		tokens = 0
		bytes = 0
	}
	last := p.history.Last()
	if last.Replies == 0 || last.Bytes <= bytes {
		return reply{}
	}
	position := func(at int) int { return tokens + (p.out.tokens-tokens)*max(at-bytes, 0)/(last.Bytes-bytes) }
	return reply{
		template: p.history.Template,
		from:     position(p.history.Previous().Bytes),
		to:       position(p.history.ReplyEnd),
		block:    p.Model.BlockSize,
	}
}

// learnReply takes a hit of the whole prompt. One that ends before the reply, or a short reply, shows nothing.
func (r *Result) learnReply(cached int) {
	at := r.reply
	if at.to-at.from > 2*at.block && cached >= at.from-at.block-templateTail {
		r.scorer.replies.Put(at.template, cached > (at.from+at.to)/2)
	}
}

// Usage is an engine's count of a stored response's tokens. It is zero if the engine gave none.
type Usage struct{ Prompt, Output int32 }

// Continue is Score for a request that continues a stored response on its only target. The body lacks
// the earlier turns, so their length and the hit are estimated from that response's usage.
func (s *Scorer) Continue(in Input, stored Usage, q *scheduler.Request, out *Result) {
	if stored.Prompt == 0 {
		return
	}
	t := q.Targets[0]
	block := max(t.BlockSize, 1)
	out.scorer = s
	out.reply = reply{
		template: maphash.String(s.seed, t.Model),
		from:     int(stored.Prompt),
		to:       int(stored.Prompt) + int(stored.Output),
		block:    block,
	}
	out.tokens = out.reply.to + Estimate(len(in.Fields["input"].Raw))
	out.expected = s.cachedUpTo(out.reply) / block * block
	q.Prompt.Tokens = out.tokens
	q.Prompt.Previous = policy.Turn{Rank: t.ID, Tokens: out.expected, Evidence: policy.Unchecked}
}
