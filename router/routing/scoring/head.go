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
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Tokenizing a long first turn would delay the request, so the request waits only for the tokens of the prompt's
// beginning, its head (request.Fields.Head). If every rank's cached prefix ends well inside the head, the head's
// scores are also those of the whole prompt. Otherwise the whole prompt is tokenized, because the choice and the
// prediction depend on how much is cached.
//
// The head reaches beyond any text that the routers have seen before, such as a system prompt. The head thus also
// covers what the index cannot show: requests in flight, and earlier prompts in a silent tier.
//
// The whole prompt is tokenized later, while the engine computes it (deferredPrompt). That yields the block hashes
// for the conversation's next turn, the exact length, the query that counts, and a check of the head. A chat
// template may depend on the omitted text, so a template's heads are used only after one has passed that check.
//
// A head also does not decide while the scores are partial or stale, or while the prompts that wait for a tokenizer in
// the background take half of refreshMemory. The manual lists the lasting exceptions.

const (
	// minStep is the least margin, in tokens. It covers the tokens after a block that the block's hash may depend
	// on. It also covers the usual chunk sizes of lower tiers, before the worker list shows them.
	minStep = 1024
	// maxTokenBytes is more bytes per token than most texts have.
	maxTokenBytes = 8
	// minOmitted is the least text, in bytes, that a head must leave out. vLLM takes about 25 ms to tokenize that
	// much, which is worth a further request.
	minOmitted = 32 << 10
	// headTurn is a value that no message's traits have. In turnChecks, it stands for the step from a head to its
	// whole prompt.
	headTurn = ^request.Traits(0)
)

// readText remembers hashes of the request's leading text, at lengths that double. It returns the shortest of
// those lengths, in bytes, that no earlier request began with. The head must be at least that long. The result is
// math.MaxInt32 if no head can be used, as for a known conversation.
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

func (c *conversation) namespace() uint64 {
	return blockhash.NamespaceSeed(c.Model.Base+"\x00"+c.Model.Lora, c.Fields.Salt())
}

// margin returns the tokens by which a score may fall short of the head's length although the rank holds all of
// the head.
func (p *pass) margin() int {
	return max(minStep, p.Fleet.PrefixStep(p.Model.Base)) + p.Model.BlockSize
}

// headMayDecide reports whether a head can stand for the whole prompt. The index must be able to score a partial
// prompt, and nothing but the scores may depend on the rest, such as which ranks have enough context.
func (p *pass) headMayDecide() bool {
	switch {
	case p.Model.BlockSize <= 0 || p.Needs != 0 || p.readable < p.Bytes:
		return false
	case p.hidesAdapter() || p.Fleet.PrefixStep(p.Model.Base) == 0:
		return false
	case p.refreshes.Used() > refreshMemory/2: // the prompts that already wait in the background need the other half for their tokens
		return false
	}
	return p.fitsEqually(0, p.Bytes+p.Fields.OutputTokens())
}

// byHead tries to score a long first turn by the tokens of its head. If that works, the whole prompt is tokenized
// in the background.
func (p *pass) byHead(ctx context.Context) verdict {
	keep := p.readText()
	if keep >= p.Bytes || !p.headMayDecide() {
		return needsTokens
	}
	job := p.Job
	var omitted int
	job.Fields, omitted = p.Fields.Head(p.Path, keep+maxTokenBytes*p.margin(), max(minOmitted, p.Bytes/2), p.Reserve)
	if job.Fields == nil {
		return needsTokens
	}
	held, _ := p.refreshes.NewBody(0) // NewBody refuses only a length, so 0 cannot fail
	if !held.Charge(p.Bytes) {
		held.Release()
		return needsTokens
	}
	tokens, err := p.cfg.Tokenize(ctx, job)
	v := needsTokens
	if err == nil {
		v = p.scoreHead(ctx, tokens.IDs, omitted)
	}
	if v != needsTokens {
		p.finishLater(ctx, held)
		return v
	}
	held.Release()
	refused := engineapi.StatusOf(err) != 0 || errors.Is(err, request.ErrNoPrompt)
	if err == nil || refused {
		return needsTokens
	}
	p.tokenizerFailed(ctx, err) // the request must not wait for a second timeout of the tokenizer
	return failed
}

// scoreHead queries the index for a tokenized head, from which omitted bytes of the request were left out. The
// whole prompt is needed if the head is too short or not yet trusted, or if a cached prefix may reach beyond it.
func (p *pass) scoreHead(ctx context.Context, tokens []uint32, omitted int) verdict {
	before := request.BeforeMarker(tokens)
	if len(before)-templateTail <= p.margin() {
		return needsTokens
	}
	p.head = slices.Clip(before[:len(before)-templateTail])
	if trusted, _ := p.turnChecks.keeps(p.headKind()); !trusted {
		return needsTokens
	}
	length := len(tokens) * p.Bytes / (p.Bytes - omitted)
	found := p.query(ctx, client.Query{
		Lora:     p.Model.Lora,
		Salt:     p.Fields.Salt(),
		Prefixes: true,
		// This query must not count in the index's statistics. A node does not count the beginning of a prompt
		// unless some rank holds all of it, so the query ends with a block that no rank holds.
		Tokens: slices.Concat(p.head, slices.Repeat([]uint32{math.MaxUint32}, p.Model.BlockSize)),
		Whole:  api.WholePrompt{Blocks: uint32(length / p.Model.BlockSize)},
	})
	if found != nil {
		marked := found.Partial || found.Stale
		// The index shows no blocks before the last window of a model without full attention.
		hidden := slices.ContainsFunc(found.Doubts, func(d api.RankDoubt) bool { return d.Reason == catalog.NameNoFullAttention })
		if marked || hidden || deepest(found) > len(p.head)-p.margin() {
			return needsTokens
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
	p.recallByTokens(p.head, p.q.Prompt)
	p.out.keys = keys // the keys that recallByTokens adds must come from the whole prompt, not from the head
	if found == nil {
		return failed
	}
	return scored
}

func (c *conversation) headKind() turnKind {
	plain := blockhash.NamespaceSeed(c.Model.Base, "") // only the model's tokenizer shapes a prompt without messages
	return turnKind{scope: cmp.Or(c.history.Template, plain), added: headTurn}
}

// checkHead records whether the head's tokens were really the beginning of the whole prompt. It does nothing
// without a head.
func (c *conversation) checkHead(head, tokens []uint32) {
	if n := len(head); n > 0 {
		c.turnChecks.checked(c.headKind(), slices.Equal(head, tokens[:min(n, len(tokens))]))
	}
}

// deepest returns the longest prefix of which any rank or pool has blocks, even if a hybrid model cannot resume
// there.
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

// rememberHead stores the block hashes of the prompt's head. If the next turn arrives before the whole prompt is
// tokenized, that turn is scored by these hashes. The result is nil if the request is not remembered.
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

// deferredPrompt is the work that remains after a request was scored by its head. One background goroutine owns it.
type deferredPrompt struct {
	conversation // without earlier turns, and with its own Result
	head         []uint32
	headScores   *api.HeldBefore // nil if the index has failed
	reserved     *budget.Body    // the memory for the body and its tokens
}

// finishLater has the whole prompt tokenized in the background, and then releases the reserved memory.
func (p *pass) finishLater(request context.Context, reserved *budget.Body) {
	served := make(chan uint64, 1)
	p.out.served = served
	p.out.counted = new(atomic.Int64)

	d := &deferredPrompt{head: p.head, headScores: p.held, reserved: reserved}
	d.conversation = conversation{
		Scorer:  p.Scorer,
		Input:   p.Input,
		history: p.history,
		out:     &Result{scorer: p.Scorer, tokens: p.out.tokens, digest: p.out.digest, counted: p.out.counted},
	}
	d.Reserve = reserved.Charge
	d.Background = true
	d.Required = true
	remembered := p.rememberHead()
	go func() {
		if remembered != nil { // if the whole prompt does not replace the head's hashes, the next turn may
			defer remembered.refreshing.Store(false)
		}
		whole, rank := d.run(request, served)
		*d = deferredPrompt{} // frees the body, because the wait below may last for a generation of minutes
		if whole != nil && rank == 0 {
			rank = awaitRank(request, served, nil)
		}
		if whole != nil && rank != 0 {
			whole.remember(rank)
		}
	}()
}

// run waits until the request's engine has tokenized the prompt, so that the two do not compete, and then calls
// finish. It returns the result of finish, and the serving rank if that is known by then. A request that ends without
// being served is only counted.
func (d *deferredPrompt) run(request context.Context, served <-chan uint64) (whole *Result, rank uint64) {
	defer d.reserved.Release()
	// The first output shows that the engine has tokenized the prompt. Many responses show nothing before their end,
	// so a timer bounds the wait.
	tokenized := time.NewTimer(tokenizingTime(d.Bytes))
	defer tokenized.Stop()
	if d.ResponseHidden {
		<-tokenized.C
		return d.finish(), 0
	}
	rank = awaitRank(request, served, tokenized.C)
	if rank == 0 && request.Err() != nil {
		d.countHead()
		return nil, 0
	}
	return d.finish(), rank
}

// finish tokenizes the whole prompt, and does what byTokens does besides scoring: it checks the head, remembers
// the block hashes, and has the request counted. It returns nil if the tokenizer fails.
func (d *deferredPrompt) finish() *Result {
	tokens, err := d.cfg.Tokenize(d.ctx, d.Job)
	if err != nil {
		d.countHead()
		return nil
	}
	ids := tokens.IDs
	d.checkHead(d.head, ids)
	hashed := d.remember(tokens)
	d.out.tokens = len(ids)
	d.out.counted.Store(int64(len(ids)))
	d.countLate(client.Query{Tokens: ids[:len(ids)-1], Hashed: hashed})
	var prompt *policy.Prompt
	if len(d.history.Marks) == 0 { // only a prompt without messages is recalled by its strides
		prompt = policy.NewPrompt(ids, d.namespace())
	}
	d.recallByTokens(ids, prompt)
	return d.out
}

// countHead counts a request whose whole prompt will not be tokenized, with its estimated length.
func (d *deferredPrompt) countHead() {
	d.countLate(client.Query{Tokens: d.head, Whole: api.WholePrompt{Blocks: uint32(d.out.tokens / d.Model.BlockSize)}})
}

// countLate sends the query that counts in the index's statistics, unless the index has failed for the head.
func (d *deferredPrompt) countLate(q client.Query) {
	if d.headScores == nil {
		return
	}
	q.Model = d.Model.Base
	q.Lora = d.Model.Lora
	q.Salt = d.Fields.Salt()
	q.Candidates = []api.ID{} // the engine may hold the prompt by now, so HeldBefore replaces the scores
	q.HeldBefore = d.headScores
	d.addSketch(&q)
	_, _ = d.cfg.Query(d.ctx, q) // a failure loses only the count
}
