package scoring

import (
	"hash/maphash"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// Hit rates refer to whole prompts. A turn that is scored by its remembered prefix is never tokenized as a whole,
// so this file estimates its length and its hit beyond the prefix. The estimates mainly serve the reported hit
// rates.

// reply is the position of the model's last reply in a prompt, in tokens. The rank that generated the reply has it
// cached, unless the chat template or the client has changed its tokens.
type reply struct {
	template uint64 // History.Template
	from, to int
	block    int
}

// estimateWhole estimates the length of a prompt with a remembered prefix, and stores it in the result. It returns
// the tokens that the conversation's home is expected to hold.
func (p *pass) estimateWhole() (cached int) {
	p.out.tokens = p.q.Prompt.Tokens
	if p.known.tokens > 0 && p.known.bytes > 0 {
		p.out.tokens = p.known.tokens * p.history.Last().Bytes / p.known.bytes
	}
	p.out.reply = p.findReply()
	return p.cachedUpTo(p.out.reply)
}

// cachedUpTo returns where a conversation's cached tokens are expected to end. That is the end of the last reply
// if engines have hit the replies of this chat template before, and otherwise the end of the previous prompt.
func (s *Scorer) cachedUpTo(at reply) int {
	if hit, _ := s.replies.Get(at.template); hit {
		return at.to
	}
	return at.from
}

// findReply estimates the position of the last reply. It distributes the tokens after the latest turn of known
// length over the later messages, in proportion to their bytes.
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

// learnReply takes the cached tokens of a whole prompt, and learns whether engines hit the replies of this chat
// template. A hit that ends before the reply shows nothing, and neither does a short reply.
func (r *Result) learnReply(cached int) {
	at := r.reply
	if at.to-at.from > 2*at.block && cached >= at.from-at.block-templateTail {
		r.scorer.replies.Put(at.template, cached > (at.from+at.to)/2)
	}
}

// Usage is an engine's count of a stored response's tokens. It is zero if the engine gave none.
type Usage struct{ Prompt, Output int32 }

// Continue replaces Score for a request that continues a stored response, and so has only one target. The body
// lacks the earlier turns, so the prompt's length and its hit are estimated from the stored response's usage.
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
