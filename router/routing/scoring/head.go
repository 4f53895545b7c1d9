package scoring

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/client/prompthash"
	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A long first turn waits only for the tokens of its head (request.Fields.Head). If every cache ends well inside the
// head, its scores are those of the whole prompt. Otherwise the whole prompt is tokenized, because the choice and the
// prediction depend on how much is held.
//
// The head reaches beyond the text that the routers have seen before, such as a system prompt. So it covers what the
// index cannot show: requests in flight, and earlier prompts in a silent tier.
//
// The whole prompt is tokenized while the engine computes it. That gives the conversation's memory, the exact
// length, the query that counts, and a check of the head. A template may read the omitted text, so heads decide only
// after one has passed that check.

const (
	// minStep tokens cover a block's lookahead, and the usual chunks before the worker list shows them.
	minStep = 1024
	// maxTokenBytes is more than most texts have for each token.
	maxTokenBytes = 8
	// minOmitted bytes take vLLM about 25 ms, which is worth a further request.
	minOmitted = 32 << 10
	// headTurn is no trait of a message, and stands for the step from a head to its whole prompt.
	headTurn = ^request.Traits(0)
)

// readText remembers the request's text at lengths that double, and returns the first of them that is new.
func (p *pass) readText() (newBytes int) {
	if p.cfg.Memory <= 0 || p.Media {
		return math.MaxInt32
	}
	p.text = p.Fields.TextParts(p.Path, p.namespace())
	if p.known.rank != 0 && !p.known.sessionOnly {
		return math.MaxInt32
	}
	newBytes = request.PartBytes
	for n := 1; n <= len(p.text); n *= 2 {
		p.out.keys = append(p.out.keys, p.text[n-1])
		if p.memory.sight(p.text[n-1]) {
			newBytes = 2 * n * request.PartBytes
		}
	}
	return newBytes
}

func (p *pass) namespace() uint64 {
	return blockhash.NamespaceSeed(p.Model.Base+"\x00"+p.Model.Lora, p.Fields.Salt())
}

// margin returns the tokens by which the score of a rank that holds all of a head may fall short of it.
func (p *pass) margin() int {
	return max(minStep, p.Fleet.PrefixStep(p.Model.Base)) + p.Model.BlockSize
}

// headMayDecide reports whether only the scores depend on the rest of the prompt, and a head can show them.
func (p *pass) headMayDecide() bool {
	switch {
	case p.Model.BlockSize <= 0 || p.Needs != 0 || p.readable < p.Bytes:
		return false
	case p.hidesAdapter() || p.Fleet.PrefixStep(p.Model.Base) == 0:
		return false
	case p.refreshes.Used() > refreshMemory/2: // the prompts that wait there need the rest for their tokens
		return false
	}
	return p.fitsEqually(0, p.Bytes+p.Fields.OutputTokens())
}

// byHead reports whether the request needs no further tokens.
func (p *pass) byHead(ctx context.Context) bool {
	keep := p.readText()
	if keep >= p.Bytes || !p.headMayDecide() {
		return false
	}
	job := p.Job
	var omitted int
	job.Fields, omitted = p.Fields.Head(p.Path, keep+maxTokenBytes*p.margin(), max(minOmitted, p.Bytes/2), p.Reserve)
	if job.Fields == nil {
		return false
	}
	held, _ := p.refreshes.NewBody(0) // only a length can be refused
	if !held.Charge(p.Bytes) {
		held.Release()
		return false
	}
	tokens, err := p.cfg.Tokenize(ctx, job)
	if err == nil && p.scoreHead(ctx, tokens.IDs, omitted) {
		p.finishLater(ctx, held)
		return true
	}
	held.Release()
	refused := engineapi.StatusOf(err) != 0 || errors.Is(err, request.ErrNoPrompt)
	if err == nil || refused {
		return false
	}
	p.tokenizerFailed(ctx, err) // the request must not wait for a second timeout
	return true
}

// scoreHead reports whether the head has decided, which it also does if the index fails.
func (p *pass) scoreHead(ctx context.Context, tokens []uint32, omitted int) bool {
	before := request.BeforeMarker(tokens)
	if len(before)-templateTail <= p.margin() {
		return false
	}
	p.head = slices.Clip(before[:len(before)-templateTail])
	if trusted, _ := p.turnChecks.keeps(p.headKind()); !trusted {
		return false
	}
	length := len(tokens) * p.Bytes / (p.Bytes - omitted)
	found := p.query(ctx, client.Query{
		Lora:     p.Model.Lora,
		Salt:     p.Fields.Salt(),
		Prefixes: true,
		// A node does not count a beginning that no rank holds in full, and none holds this last block.
		Tokens: slices.Concat(p.head, slices.Repeat([]uint32{math.MaxUint32}, p.Model.BlockSize)),
		Whole:  api.WholePrompt{Blocks: uint32(length / p.Model.BlockSize)},
	})
	if found != nil {
		marked := found.Partial || found.Stale
		// The index shows no blocks before the last window of a model without full attention.
		hidden := slices.ContainsFunc(found.Doubts, func(d api.RankDoubt) bool { return d.Reason == catalog.NameNoFullAttention })
		if marked || hidden || deepest(found) > len(p.head)-p.margin() {
			return false
		}
		p.use(found, Cache)
		p.informed = true
		p.held = new(heldBefore(found, p.out.Scores.OwnTiers(), p.Model.BlockSize))
	}
	p.out.tokens = length
	p.q.Prompt = policy.NewPrompt(p.head, p.namespace())
	p.q.Prompt.BlockSize = p.Model.BlockSize
	p.q.Prompt.Text = p.text
	p.q.Prompt.Extend(length)
	keys := p.out.keys
	p.recallByTokens(p.head)
	p.out.keys = keys // the further ones must be those of the whole prompt
	return true
}

func (p *pass) headKind() turnKind {
	plain := blockhash.NamespaceSeed(p.Model.Base, "") // only the model's tokenizer shapes a prompt without messages
	return turnKind{scope: cmp.Or(p.history.Template, plain), added: headTurn}
}

// checkHead compares the head, if there was one, with the whole prompt.
func (p *pass) checkHead(tokens []uint32) {
	if n := len(p.head); n > 0 {
		p.turnChecks.checked(p.headKind(), slices.Equal(p.head, tokens[:min(n, len(tokens))]))
	}
}

// deepest returns the longest prefix of which any rank or pool has blocks, even if it cannot resume there.
func deepest(found *api.RankScores) int {
	var tokens uint64
	for _, run := range found.Runs {
		tokens = max(tokens, run.Disk)
	}
	for _, own := range found.Prefixes {
		tokens = max(tokens, own.FullAttention, own.CPU, own.Disk, own.External)
	}
	return int(tokens)
}

func heldBefore(found *api.RankScores, own api.Tiers, blockSize int) api.HeldBefore {
	pooled := own.Disk
	for _, run := range found.Runs {
		pooled = max(pooled, run.Disk)
	}
	blocks := func(tokens uint64) uint32 { return uint32(tokens / uint64(blockSize)) }
	return api.HeldBefore{blocks(own.GPU), blocks(own.CPU), blocks(own.Disk), blocks(pooled)}
}

// rememberHead spares a turn that follows at once the wait for a tokenizer. It may return nil.
func (p *pass) rememberHead() *prefix {
	if !p.remembers() {
		return nil
	}
	head := &prefix{
		Mark:      p.history.Last(),
		hashes:    prompthash.Blocks(client.Query{Tokens: p.head, Lora: p.Model.Lora, Salt: p.Fields.Salt()}, p.Model.BlockSize),
		blockSize: p.Model.BlockSize,
		tokens:    p.out.tokens,
		ofHead:    true,
	}
	head.refreshing.Store(true)
	p.memory.replace(p.known.prefix, head)
	return head
}

// finishLater tokenizes the whole prompt once its engine has done so, and releases held.
func (p *pass) finishLater(request context.Context, held *budget.Body) {
	served := make(chan uint64, 1)
	p.out.served = served
	p.out.counted = new(atomic.Int64)
	later := *p
	later.Reserve = held.Charge
	later.Background = true
	later.Required = true
	later.known = earlierTurns{}
	head := p.rememberHead()
	later.q = &scheduler.Request{}
	later.out = &Result{scorer: p.Scorer, tokens: p.out.tokens, digest: p.out.digest, counted: p.out.counted}
	go func() {
		if head != nil { // if it is still there, the next turn replaces it
			defer head.refreshing.Store(false)
		}
		// Many responses show nothing before their end.
		tokenized := time.NewTimer(tokenizingTime(later.Bytes))
		defer tokenized.Stop()
		var rank uint64
		if later.ResponseHidden {
			<-tokenized.C
		} else if rank = awaitRank(request, served, tokenized.C); rank == 0 && request.Err() != nil {
			later.countHead()
			held.Release()
			return
		}
		whole := later.finish()
		later = pass{} // it keeps the body, and a generation may take minutes
		held.Release()
		if whole != nil && rank == 0 {
			rank = awaitRank(request, served, nil)
		}
		if whole != nil && rank != 0 {
			whole.remember(rank)
		}
	}()
}

// finish does for the whole prompt what byTokens does besides scoring. It returns nil if the tokenizer fails.
func (p *pass) finish() *Result {
	tokens, err := p.cfg.Tokenize(p.ctx, p.Job)
	if err != nil {
		p.countHead()
		return nil
	}
	ids := tokens.IDs
	p.checkHead(ids)
	hashed := p.remember(tokens)
	p.out.tokens = len(ids)
	p.out.counted.Store(int64(len(ids)))
	p.countLate(client.Query{Tokens: ids[:len(ids)-1], Hashed: hashed})
	if len(p.history.Marks) == 0 { // only a plain prompt is found by its strides
		p.q.Prompt = policy.NewPrompt(ids, p.namespace())
	}
	p.recallByTokens(ids)
	return p.out
}

// countHead counts a prompt that will not be tokenized, with its estimated length.
func (p *pass) countHead() {
	p.countLate(client.Query{Tokens: p.head, Whole: api.WholePrompt{Blocks: uint32(p.out.tokens / p.Model.BlockSize)}})
}

// countLate sends the query that counts, unless the index has failed for the head.
func (p *pass) countLate(q client.Query) {
	if p.held == nil {
		return
	}
	q.Model = p.Model.Base
	q.Lora = p.Model.Lora
	q.Salt = p.Fields.Salt()
	q.Candidates = []api.ID{} // the engine may hold the prompt by now
	q.HeldBefore = p.held
	_, _ = p.cfg.Query(p.ctx, q) // a failure loses only the count
}
