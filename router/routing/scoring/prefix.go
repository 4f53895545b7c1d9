package scoring

import (
	"cmp"
	"context"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

const (
	// MinBytes is the smallest size of messages whose block hashes are remembered. A smaller request is tokenized
	// in a few milliseconds, which is not worth an estimate.
	MinBytes = 4 << 10
	// RefreshBelow is the share of a request's bytes that its remembered prefix should cover. If the prefix covers
	// less, the request is tokenized in the background, and replaces the prefix.
	RefreshBelow = 0.75
	// refreshMemory bounds the bytes of the prompts that are tokenized in the background, or wait for that.
	refreshMemory = 16 << 20
	// templateTail is the number of tokens at the end of a prompt that the chat template may render differently in
	// the next turn.
	templateTail = 16
)

// remembers reports whether the request's block hashes can stand for the beginning of the conversation's next
// turn.
func (c *conversation) remembers() bool {
	if c.cfg.Memory <= 0 || c.Model.BlockSize <= 0 {
		return false
	}
	return c.history.Last().Bytes >= MinBytes && !c.Needs.Has(request.Truncates) && !c.Fields.HasAny("input_ids")
}

// remember stores the block hashes of a tokenized prompt for the conversation's next turn. It returns the hashes,
// so that the query need not compute them again, or the zero value if the request is not remembered.
func (c *conversation) remember(tokens engineapi.Tokens) client.Blocks {
	size := c.Model.BlockSize
	n := len(tokens.IDs) - templateTail
	if !c.remembers() || n < size || c.hasUnlocatedMedia(tokens) {
		return client.Blocks{}
	}
	prompt := client.Query{Tokens: tokens.IDs, Lora: c.Model.Lora, Salt: c.Fields.Salt(), Multimodal: tokens.Media}
	hashes := prompthash.Blocks(prompt, size)
	if hashes == nil {
		return client.Blocks{}
	}
	now := &prefix{Mark: c.history.Last(), hashes: hashes[:n/size], blockSize: size, tokens: len(tokens.IDs)}
	now.rest = now.restOf(tokens.IDs)
	c.learn(now, tokens.IDs)
	c.memory.replace(c.known.prefix, now)
	return client.Blocks{Size: size, Hashes: hashes}
}

// byPrefix tries to score a later turn by the remembered block hashes of an earlier one.
//
// The request still needs its tokens if the chat template may have rewritten the prefix, or if the prefix's scores
// leave open where the rest of the conversation is cached. That happens after an eviction, on a model that keeps
// only its latest state, and if another router may have moved the conversation.
func (p *pass) byPrefix(ctx context.Context) verdict {
	known := p.known.prefix
	last := p.history.Last()
	home := p.home()
	if known == nil || home == nil || !p.remembers() || p.readable == 0 {
		return needsTokens
	}
	if known.Digest == last.Digest || known.blockSize != p.Model.BlockSize {
		return needsTokens
	}
	p.q.Prompt.Tokens = known.tokens * last.Bytes / known.Bytes
	if known.contradicted.Load() || !p.appends() {
		return needsTokens
	}
	if !p.fitsEqually(known.tokens, known.tokens+last.Bytes-known.Bytes+p.Fields.OutputTokens()) {
		return needsTokens
	}
	cached := p.estimateWhole()
	whole := api.WholePrompt{Blocks: uint32(p.out.tokens / known.blockSize), Matched: uint32(cached / known.blockSize)}
	q := client.Query{Hashes: known.hashes, Whole: whole, Prefixes: p.mayPull()}
	p.addSketch(&q)
	found := p.query(ctx, q)
	if found == nil {
		return failed
	}
	if !p.confirmsHome(found, home) {
		if holdsAll(found, len(known.hashes)*known.blockSize) {
			p.counting = countedBefore
		}
		return needsTokens
	}
	p.use(found, Prefix)
	p.out.expected = int(whole.Matched) * known.blockSize
	previousPrompt := p.out.reply.from / known.blockSize * known.blockSize // engines seldom store a reply in the pool
	p.out.estimated = p.out.Scores.Beyond(len(known.hashes)*known.blockSize, previousPrompt)
	p.out.estimateHost(home, len(known.hashes)*known.blockSize, previousPrompt)
	p.informed = true
	p.out.prefix = known.Digest
	checkDue := p.turnChecks.trusted(p.kind())
	if checkDue || known.ofHead || float64(known.Bytes) < RefreshBelow*float64(last.Bytes) {
		p.refresh(ctx)
	}
	return scored
}

// fitsEqually reports whether the same ranks have enough context for both lengths. If not, only the prompt's exact
// length tells which ranks can serve it.
func (p *pass) fitsEqually(least, most int) bool {
	return len(p.Fleet.Fitting(p.q.Targets, most)) == len(p.Fleet.Fitting(p.q.Targets, least))
}

// confirmsHome reports whether the scores of the remembered prefix show that the conversation is still on its
// home, the rank that served it last.
func (p *pass) confirmsHome(found *api.RankScores, home *scheduler.Target) bool {
	whole := len(p.known.prefix.hashes) * p.known.prefix.blockSize
	scores := p.Fleet.Scores(p.Model.Base, found)
	evicted := scores.Of(home).GPU < uint64(whole)
	mayHaveMoved := p.known.unseen && scores.Holders(whole) > 1
	return !evicted && !mayHaveMoved
}

// refresh tokenizes the request in the background, and remembers its block hashes for the next turn. It starts
// only once an engine serves the request, so that the two do not compete for that engine's tokenizer. Without free
// memory or an idle tokenizer, refresh gives up, and a later turn tries again.
func (p *pass) refresh(request context.Context) {
	old := cmp.Or(p.known.prefix, &prefix{})
	mediaFailed := p.Media && p.out.Basis == TokenizerFailed
	if !p.remembers() || mediaFailed || !old.refreshing.CompareAndSwap(false, true) {
		return
	}
	served := make(chan uint64, 1)
	job := p.Job
	p.out.served = served
	held, _ := p.refreshes.NewBody(0) // NewBody refuses only a length, so 0 cannot fail
	job.Reserve = held.Charge
	job.Background = true
	go func() {
		replaced := false // once old is replaced, a request that has already recalled old must not refresh it again
		defer func() { old.refreshing.Store(replaced) }()
		defer held.Release()
		if !held.Charge(job.Bytes) || awaitRank(request, served, nil) == 0 {
			return
		}
		if tokens, err := p.cfg.Tokenize(p.ctx, job); err == nil {
			p.remember(tokens)
			replaced = true
		}
	}()
}

// awaitRank waits for the RankID of the rank that serves a request. It returns 0 if the request ends or the
// timeout fires first.
func awaitRank(request context.Context, served <-chan uint64, timeout <-chan time.Time) uint64 {
	select {
	case rank := <-served:
		return rank
	case <-request.Done():
	case <-timeout:
	}
	if len(served) > 0 {
		return <-served
	}
	return 0
}
