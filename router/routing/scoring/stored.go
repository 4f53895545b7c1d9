package scoring

import (
	"hash/maphash"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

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
