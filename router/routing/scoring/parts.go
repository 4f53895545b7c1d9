package scoring

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// Several models may serve one name. Each of them has its own tokenizer, block size and scores, so each model gets
// its own pass. The policy then decides once, among the ranks of all these models. It sees the prompt as one of
// the passes does, which is called the lead.

// maxScoredParts bounds the models that one request is tokenized and scored for. The ranks of further models count
// as holding nothing.
const maxScoredParts = 8

// part is the result for the targets of one model.
type part struct {
	*Result
	targets []*scheduler.Target
}

// scoreParts is Score for a name that several models serve. It returns the lead pass.
func (s *Scorer) scoreParts(ctx context.Context, in Input, q *scheduler.Request, out *Result) *pass {
	passes := s.passesByModel(in, q, out.Basis)
	slices.SortStableFunc(passes, leadFirst)
	first := passes[0]
	if first.scorable() && first.byPrefix(ctx) != needsTokens { // as with one model, a later turn waits for no tokenizer
		for _, p := range passes[1:] {
			p.out.Basis = first.out.Basis
			p.q.Prompt.Tokens = first.q.Prompt.Tokens
		}
	} else {
		if first.counting == countNow && len(passes) > 1 {
			first.counting = countIfChosen
		}
		for _, p := range passes {
			p.counting = first.counting
		}
		byTokens(ctx, passes[:min(len(passes), maxScoredParts)])
	}
	targets := fitting(passes)
	slices.SortStableFunc(passes, leadFirst)
	lead := passes[0]
	out.Basis = lead.out.Basis
	best := 0
	// If the lead knows where the conversation is, no other pass may place the conversation by its hash. A pass
	// that does so remembers nothing, so a turn that moved to its model would be forgotten.
	located := lead.informed || lead.home() != nil
	for _, p := range passes {
		if p == lead || !located {
			p.complete()
		} else {
			p.setCredits()
		}
		best = max(best, p.out.best())
		out.parts = append(out.parts, part{p.out, p.q.Targets})
	}
	for _, p := range passes {
		p.out.bestOfName = best
	}
	*q = *lead.q
	q.Targets = targets
	q.Credits = merged(passes, func(p *pass) credits { return p.q.Credits }, scaleCredit)
	q.PoolCredits = merged(passes, func(p *pass) credits { return p.q.PoolCredits }, scaleCredit)
	q.Holdings = merged(passes, func(p *pass) holdings { return p.q.Holdings }, scaleHolding)
	return lead
}

// passesByModel returns a pass for each model that has one of the request's targets.
func (s *Scorer) passesByModel(in Input, q *scheduler.Request, basis string) (passes []*pass) {
	allowed := make([]bool, len(in.Fleet.All))
	for _, t := range q.Targets {
		allowed[t.Index] = true
	}
	for _, model := range in.Model.Parts {
		own := *q
		own.Prompt = new(*q.Prompt)
		own.Targets = scheduler.Filter(model.Targets, func(t *scheduler.Target) bool { return allowed[t.Index] })
		if len(own.Targets) > 0 {
			in.Model = model
			passes = append(passes, s.newPass(in, &own, &Result{Basis: basis}))
		}
	}
	return passes
}

// leadFirst orders passes by their claim to be the lead. It prefers the model that served the conversation's
// latest turn, then one that served its session, and then one with scores.
func leadFirst(a, b *pass) int {
	type claim struct{ home, bytes, tokens, informed int }
	claimOf := func(p *pass) (c claim) {
		switch {
		case p.home() == nil:
		case p.known.sessionOnly:
			c = claim{home: 1, tokens: p.known.tokens}
		default:
			c = claim{home: 2, bytes: p.known.bytes, tokens: p.known.tokens}
		}
		if p.informed {
			c.informed = 1
		}
		return c
	}
	x, y := claimOf(a), claimOf(b)
	return cmp.Or(y.home-x.home, y.bytes-x.bytes, y.tokens-x.tokens, y.informed-x.informed)
}

func byTokens(ctx context.Context, passes []*pass) {
	var running sync.WaitGroup
	for _, p := range passes {
		if p.scorable() {
			running.Go(func() { p.ids = p.byTokens(ctx) })
		}
	}
	running.Wait()
}

// fitting is Fleet.Fitting for all passes together: it returns the targets whose context holds the prompt, or else
// those that come closest. Each pass keeps only its own targets among these.
func fitting(passes []*pass) (targets []*scheduler.Target) {
	spare := math.MinInt // the most tokens that any target has left; negative if the prompt fits nowhere
	for _, p := range passes {
		needed := p.contextNeeded()
		for _, t := range p.q.Targets {
			spare = max(spare, t.MaxTokens-needed)
		}
	}
	for _, p := range passes {
		needed := p.contextNeeded() + min(spare, 0)
		p.q.Targets = scheduler.Filter(p.q.Targets, func(t *scheduler.Target) bool { return t.MaxTokens >= needed })
		targets = append(targets, p.q.Targets...)
	}
	return targets
}

type (
	credits  = func(dst []scheduler.Credit) []scheduler.Credit
	holdings = func(dst []policy.Holding) []policy.Holding
)

func scaleCredit(c scheduler.Credit, scale func(int32) int32) scheduler.Credit {
	return scheduler.Credit{Cached: scale(c.Cached), Junction: scale(c.Junction), Held: scale(c.Held)}
}

func scaleHolding(h policy.Holding, scale func(int32) int32) policy.Holding {
	return policy.Holding{Longest: scale(h.Longest), Host: scale(h.Host)}
}

// merged combines the passes' credits or holdings into one list. The models count tokens differently, so each entry is
// scaled to the length of the lead's prompt: a rank that holds half of its own model's prompt gets half of the
// lead's. The list includes the draining ranks, which are still sources.
func merged[T any](passes []*pass, listOf func(*pass) func([]T) []T, scaled func(T, func(int32) int32) T) func(dst []T) []T {
	lead := passes[0]
	var all, own []T
	for _, p := range passes {
		read := listOf(p)
		if read == nil {
			continue
		}
		own = read(own)
		if all == nil {
			all = make([]T, len(own))
		}
		scale := func(tokens int32) int32 {
			return int32(int64(tokens) * int64(lead.q.Prompt.Tokens) / int64(cmp.Or(p.q.Prompt.Tokens, 1)))
		}
		for _, t := range p.Model.Targets {
			all[t.Index] = scaled(own[t.Index], scale)
		}
	}
	if all == nil {
		return nil
	}
	return func(dst []T) []T { return append(dst[:0], all...) }
}

// Of returns the result for the model of t, which must be one of the request's targets.
func (r *Result) Of(t *scheduler.Target) *Result {
	for _, p := range r.parts {
		if slices.ContainsFunc(p.targets, func(own *scheduler.Target) bool { return own.Index == t.Index }) {
			return p.Result
		}
	}
	return r
}
