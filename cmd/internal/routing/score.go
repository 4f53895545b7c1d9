package routing

import (
	"context"
	"errors"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/dialect"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/request"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/scheduler"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/client"
)

// score finds out what each target caches of the prompt, and drops those that cannot hold it.
func (r *Route) score(ctx context.Context, p *parsed, session string) {
	q, unindexed := &r.request, 0
	if p.fleet.Unindexed > 0 {
		unindexed = len(scheduler.Filter(q.Targets, func(t *scheduler.Target) bool { return t.Unindexed }))
	}
	var tokens []uint32
	if unindexed == len(q.Targets) {
		r.basis = basisNoEvents
	} else if p.Model.Base != "" {
		tokens = r.tokenize(ctx, p)
	}
	informed := tokens != nil && r.query(ctx, p, tokens)
	prompt, output := p.Fields.ContextNeeded(tokens)
	if tokens == nil && !p.Fields.HasMedia() {
		prompt = q.Prompt.Tokens
	}
	q.Targets, q.Prompt.MaxOutput = p.fleet.Fitting(q.Targets, prompt+max(output, 1)), output
	if !informed {
		q.Prompt.Conversation = p.Fields.Conversation(p.Path, session)
	} else if unindexed > 0 {
		q.Mixed = p.Fields.Conversation(p.Path, session)
	}
}

// tokenize returns nil if it fails.
func (r *Route) tokenize(ctx context.Context, p *parsed) []uint32 {
	if p.Model.Lacking.Has(dialect.ScoresMedia) && p.Fields.HasMedia() {
		r.needs |= dialect.ScoresMedia
	}
	if p.Fields.Truncation() != 0 {
		r.needs |= p.Model.Dialects & dialect.Truncates
	}
	p.Needs = r.needs
	tokens, err := r.core.tokenizer.Tokenize(ctx, p.Job)
	if err != nil && !errors.Is(err, request.ErrNoPrompt) && ctx.Err() == nil {
		r.core.warn("cannot tokenize; routing by conversation and load", "error", err)
		r.basis = basisTokenizer
	}
	return tokens
}

// query asks the index, and reports whether its scores say where the prompt is cached.
func (r *Route) query(ctx context.Context, p *parsed, tokens []uint32) bool {
	c := r.core
	query := client.Query{
		Model: p.Model.Base, Group: c.cfg.Group, Lora: p.Model.Lora, Salt: p.Fields.Text("cache_salt"),
		Tokens: tokens[:len(tokens)-1], // engines always compute the last token
	}
	r.request.Prompt = policy.NewPrompt(tokens, blockhash.NamespaceSeed(query.Model+"\x00"+query.Lora, query.Salt))
	call, cancel := context.WithTimeout(ctx, 2*c.cfg.IndexTimeout)
	defer cancel()
	found, err := c.index.QueryRanks(call, query)
	if err != nil {
		if ctx.Err() == nil {
			c.warn("cannot query the index; routing by conversation and load", "error", err)
		}
		r.basis = basisIndex
		return false
	}
	r.scores, r.basis = p.fleet.Scores(query.Model, found.Table, found.Runs), basisCache
	r.request.Credits = r.scores.Credits
	if found.Partial {
		r.basis = basisPartial
	} else if found.Stale {
		r.basis = basisStale
	}
	return !found.Partial || len(found.Runs) > 0
}
