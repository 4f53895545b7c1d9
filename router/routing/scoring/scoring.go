// Package scoring finds out how much of a request's prompt each rank has cached. The index scores tokens, and
// tokenizing a long prompt is slow, so a request is scored in the first of these ways that works:
//
//  1. A later turn of a conversation is scored by the remembered block hashes of an earlier turn, and waits for no
//     tokenizer (prefix.go). The chat template must be trusted to keep the earlier tokens (turns.go), and the index
//     must confirm that the conversation's rank still holds them.
//  2. A long first turn is scored by the tokens of its beginning, its head, if no rank's cache reaches the end of
//     that head (head.go).
//  3. The whole prompt is tokenized (tokenizer.go) and scored.
//  4. If that fails, or the scores cannot cover the whole prompt, the request stays with its conversation. It goes to
//     the remembered rank, or else to a rank that all routers derive from the conversation's first messages.
//
// Even with scores, the policy is told which rank served the conversation last, because a score is only a lower bound.
// That rank comes from this router's memory (memory.go), or from another router (shared.go). A wrong memory costs at
// most a cache hit, because the request is always forwarded whole.
//
// If several models serve the requested name, each is scored separately, but never by a head (parts.go). Of all the
// queries for one request, exactly one counts in the index's statistics (counting.go, sketch.go). A rank that is
// being drained serves only its own conversations, which are counted until they have moved (drain.go).
package scoring

import (
	"container/list"
	"context"
	"errors"
	"hash/maphash"
	"sync/atomic"

	"golang.org/x/time/rate"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/peers"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// These values name the basis of a routing decision, as shown in metrics and in X-Kvcluster-Basis.
const (
	Cache           = "cache"
	Prefix          = "prefix" // the score covers only the beginning of the prompt
	Partial         = "partial"
	Stale           = "stale"
	IndexFailed     = "index_failed"
	TokenizerFailed = "tokenizer_failed"
	NoPrompt        = "no_prompt"
	NoEvents        = "no_events"
	StoredResponse  = "stored_response"
	SkipsCache      = "skips_cache" // the engine computes the whole prompt, so the index was not asked
)

// Failed reports whether a basis means that the tokenizer or the index has failed.
func Failed(basis string) bool { return basis == IndexFailed || basis == TokenizerFailed }

// Estimate returns the approximate tokens of a text that was not tokenized. The cap keeps a large upload from
// counting as millions of tokens.
func Estimate(bytes int) int { return min(bytes/4, 1<<16) }

// Config configures a Scorer.
type Config struct {
	Query    func(context.Context, client.Query) (*api.RankScores, error)
	Tokenize func(context.Context, Job) (engineapi.Tokens, error)
	Memory   int // bytes for block hashes, and as many again for the ranks of turns; 0 = every request is tokenized
	Warn     func(message string, args ...any)
	// Rewritten is called when a model's chat template has repeatedly changed the tokens of earlier turns. The
	// argument message describes the kind of message that causes the change.
	Rewritten func(model, message string)
	// Announce passes a turn to the other routers, if HasPeers is set.
	Announce func(peers.Turn)
	HasPeers bool
}

// Scorer scores requests, and remembers their conversations. It is safe for concurrent use.
type Scorer struct {
	cfg        Config
	ctx        context.Context
	seed       maphash.Seed
	memory     memory
	replies    *recent.Shared[uint64, bool]       // by History.Template: whether engines also hit the previous reply
	latest     *recent.Shared[uint64, latestTurn] // by Result.opening
	hashUntil  atomic.Int64                       // see placeByHash; Unix seconds
	turnChecks turnChecks
	refreshes  *budget.Memory // for the bodies and tokens of prompts that are tokenized in the background
	sketches   *rate.Limiter
}

// New returns a scorer whose background work ends with ctx.
func New(ctx context.Context, cfg Config) *Scorer {
	return &Scorer{
		cfg:        cfg,
		ctx:        ctx,
		seed:       maphash.MakeSeed(),
		replies:    recent.NewShared[uint64, bool](maxKinds),
		latest:     recent.NewShared[uint64, latestTurn](maxConversations),
		refreshes:  budget.New(refreshMemory),
		sketches:   rate.NewLimiter(sketchedPerSecond, sketchedPerSecond),
		turnChecks: turnChecks{kinds: recent.New[turnKind, kindChecks](maxKinds)},
		memory:     memory{limit: cfg.Memory, ranks: recent.New[uint64, turn](maxTurns(cfg.Memory)), prefixes: map[uint64]*list.Element{}},
	}
}

// Input is a parsed request. It shares the body's memory.
type Input struct {
	Job
	Fleet   *fleet.Fleet
	Work    request.Work
	Session string
	Client  string // the client's credentials, which separate its conversations from those of other clients
	// ResponseHidden says that Result.Served is called before the engine has the request.
	ResponseHidden bool
	// FixedBody says that the body cannot be changed, so the request can name no source.
	FixedBody bool
}

// verdict is the result of trying to score a request without all of its tokens.
type verdict uint8

const (
	needsTokens verdict = iota // the shortcut does not apply, so the next way must be tried
	scored                     // the result has the scores
	failed                     // the tokenizer or the index has failed, and the request must not wait for it again
)

// conversation is a request together with its earlier turns. Its methods read and update the scorer's memory, and
// score nothing.
type conversation struct {
	*Scorer
	Input
	history request.History
	known   earlierTurns
	out     *Result

	textSketch string // see addSketch
}

// pass is the scoring of one request under one model.
type pass struct {
	conversation
	q        *scheduler.Request
	informed bool     // the scores show where the prompt is cached
	readable int      // the most tokens that an engine may take from its cache for this request
	ids      []uint32 // the prompt's tokens; nil = it was not tokenized
	counting counting

	text []uint64        // see request.Fields.TextParts
	head []uint32        // the tokens of the prompt's head; nil = no head was tokenized
	held *api.HeldBefore // the scores of the head; nil unless they stand for the whole prompt's
}

// Score finds out what each of q's targets caches of the request. It adds the scores and the conversation's rank
// to q, drops the targets whose context cannot hold the prompt, and fills out. Background work waits on ctx, so
// ctx must end eventually.
func (s *Scorer) Score(ctx context.Context, in Input, q *scheduler.Request, out *Result) {
	unindexed := in.unindexed(q.Targets)
	var p *pass
	if in.Model.Parts != nil {
		p = s.scoreParts(ctx, in, q, out)
	} else {
		p = s.newPass(in, q, out)
		if p.scorable() {
			p.score(ctx)
		}
		q.Targets = in.Fleet.Fitting(q.Targets, p.contextNeeded())
		p.complete()
	}
	if q.Stays {
		p.dropOthersKeepers(q)
	}
	if p.informed && unindexed > 0 {
		q.Mixed = p.Fields.Conversation(p.Path, p.Session)
	}
}

// score takes the first of the package comment's ways that applies.
func (p *pass) score(ctx context.Context) {
	v := p.byPrefix(ctx)
	if v == needsTokens {
		v = p.byHead(ctx)
	}
	if v == needsTokens {
		p.ids = p.byTokens(ctx)
	}
}

func (in *Input) unindexed(targets []*scheduler.Target) int {
	if in.Fleet.Unindexed == 0 {
		return 0
	}
	return len(scheduler.Filter(targets, func(t *scheduler.Target) bool { return t.Unindexed }))
}

func (s *Scorer) newPass(in Input, q *scheduler.Request, out *Result) *pass {
	p := &pass{
		conversation: conversation{Scorer: s, Input: in, out: out},
		q:            q,
		readable:     in.Work.Readable(in.Model.Dialects),
	}
	p.read()
	out.work = in.Work
	if in.unindexed(q.Targets) == len(q.Targets) {
		out.Basis = NoEvents
	}
	return p
}

// scorable reports whether the index can have scores for the prompt.
func (p *pass) scorable() bool {
	return p.out.Basis != NoEvents && p.Model.Base != "" && !p.Fields.ReplacesPrompt(p.Path)
}

// contextNeeded returns the tokens that a rank's context must hold.
func (p *pass) contextNeeded() int {
	prompt, output := p.Fields.ContextNeeded(p.ids)
	if p.ids == nil {
		prompt = p.q.Prompt.Tokens
	}
	return prompt + max(output, 1)
}

// cutLeft reports whether vLLM has probably truncated the prompt on the left, because the prompt has exactly the
// length that vLLM cuts to.
func (p *pass) cutLeft() bool {
	f := p.Fields
	n := len(p.ids)
	if !f.MayCutToFit(n, p.Model.Context) {
		return f.CutsLeft(n)
	}
	cutTo := func(fills bool) bool {
		fitted := f.FittedTo(p.Model.Context, fills)
		return fitted.Truncation() == int64(n) && fitted.CutsLeft(n)
	}
	return cutTo(true) || cutTo(false)
}

// complete passes the findings to the policy: the credits, and where the conversation is.
func (p *pass) complete() {
	prompt := p.q.Prompt
	if p.readable == 0 {
		prompt.SkipsCache = true
		return
	}
	p.setCredits()
	if p.informed && p.Needs.Has(request.Truncates) && p.cutLeft() {
		return // a truncated prompt no longer begins like its earlier turns
	}
	p.setPrevious(p.ids != nil || p.held != nil)
	prompt.Previous.Tokens = min(prompt.Previous.Tokens, p.readable)
}

func (p *pass) setCredits() {
	if p.out.Scores.Known() {
		p.q.Credits = p.out.Scores.Credits
	}
	if p.out.estimated.Pooled() {
		p.q.PoolCredits = p.out.estimated.PoolCredits
	}
	if p.mayPull() && p.out.Scores.Pullable() {
		p.q.Holdings = p.out.holdings
	}
}

// read recalls the request's earlier turns, and finds the engine traits that the request's tokens depend on.
func (p *pass) read() {
	scope := p.Client + "\x00" + p.Model.Base + "\x00" + p.Model.Lora
	p.history = p.Fields.History(p.Path, p.seed, scope)
	p.known = p.memory.recall(&p.history)
	p.recallFromPeers()
	p.recallSession()
	p.Media = p.history.Media
	if p.Media {
		p.Needs = request.ScoresMedia
		p.q.Prompt.Tokens = Estimate(p.history.Last().Bytes)
	}
	if p.Fields.Truncation() != 0 {
		p.Needs |= p.Model.Dialects & request.Truncates
	}
	p.out.scorer = p.Scorer
	p.out.digest = p.history.Last().Digest
	p.out.opening = p.opening()
	p.out.needs = p.Needs
}

// home returns the target that served the conversation last, or nil.
func (p *pass) home() *scheduler.Target {
	for i := 0; p.known.rank != 0 && i < len(p.q.Targets); i++ {
		if t := p.q.Targets[i]; t.ID == p.known.rank {
			return t
		}
	}
	return nil
}

// previousTokens estimates the length of the conversation's previous request. It is 0 for a first turn.
func (p *pass) previousTokens() int {
	return p.q.Prompt.Tokens * p.history.Previous().Bytes / max(p.history.Last().Bytes, 1)
}

// byTokens tokenizes and scores the whole prompt. It returns the tokens, or nil if there are none.
func (p *pass) byTokens(ctx context.Context) []uint32 {
	tokens, err := p.cfg.Tokenize(ctx, p.Job)
	if err != nil {
		p.tokenizerFailed(ctx, err)
		return nil
	}
	p.checkHead(p.head, tokens.IDs)
	hashed := p.remember(tokens)
	salt := p.Fields.Salt()
	ids := tokens.IDs
	p.out.tokens = len(ids)
	if p.readable == 0 {
		p.out.Basis = SkipsCache
	} else {
		p.queryTokens(ctx, tokens, hashed, salt)
	}
	p.separateMedia(tokens)
	p.q.Prompt = policy.NewPrompt(ids, p.namespace())
	p.q.Prompt.Text = p.text
	p.q.Prompt.BlockSize = p.Model.BlockSize
	if p.informed || p.out.Basis == Partial || p.out.Basis == IndexFailed {
		p.recallByTokens(ids, p.q.Prompt)
	}
	if p.informed {
		p.out.reply = p.findReply()
		p.out.learnReply(p.out.Scores.BestOwn())
	}
	return ids
}

func (p *pass) tokenizerFailed(ctx context.Context, err error) {
	if !errors.Is(err, request.ErrNoPrompt) && ctx.Err() == nil {
		p.cfg.Warn("cannot tokenize; routing by conversation and load", "error", err)
		p.out.Basis = TokenizerFailed
		p.refresh(ctx)
	}
}

// hidesAdapter reports whether the engines' events may omit the request's adapter. A score of 0 then does not mean
// that nothing is cached.
func (p *pass) hidesAdapter() bool {
	return p.Model.Lora != "" && p.Model.Dialects.Has(request.EventsMayOmitAdapters)
}

// queryTokens scores the part of a prompt that an engine may take from its cache.
func (p *pass) queryTokens(ctx context.Context, tokens engineapi.Tokens, hashed client.Blocks, salt string) {
	q := client.Query{
		Lora:       p.Model.Lora,
		Salt:       salt,
		Tokens:     tokens.IDs[:len(tokens.IDs)-1], // engines always compute the last token
		Multimodal: tokens.Media,
		Hashed:     hashed,
		Prefixes:   true,
		LowerBound: p.hasUnlocatedMedia(tokens),
	}
	if p.readable < len(q.Tokens) { // only /generate has such a limit, and its queries have neither hashes nor media
		q.Tokens = q.Tokens[:p.readable]
	}
	p.count(&q)
	found := p.query(ctx, q)
	if found == nil {
		return
	}
	p.use(found, Cache)
	p.informed = p.out.Scores.Holders(0) > 0 || !found.Partial && !p.hidesAdapter()
	if p.hasUnlocatedMedia(tokens) { // the scores end at the first image
		p.use(found, Prefix)
		p.informed = p.informed && !p.history.OpensWithMedia && p.known.rank == 0
	}
}

// hasUnlocatedMedia reports whether the prompt has media whose positions the tokenizer did not give.
func (c *conversation) hasUnlocatedMedia(tokens engineapi.Tokens) bool {
	return c.Media && tokens.Media == nil
}

// separateMedia changes one token of each image, because different images have equal placeholder tokens, and the
// policy must not take them for the same prefix. If the tokenizer gave no positions, separateMedia changes the
// estimated first token of each message with an image.
func (p *pass) separateMedia(tokens engineapi.Tokens) {
	for _, m := range tokens.Media {
		tokens.IDs[m.Offset] = uint32(blockhash.ItemHash([]byte(m.Identifier)))
	}
	if !p.hasUnlocatedMedia(tokens) {
		return
	}
	start := 0
	for _, m := range p.history.Marks {
		if m.Media {
			tokens.IDs[min(start, len(tokens.IDs)-1)] ^= uint32(m.Digest)
		}
		start = len(tokens.IDs) * m.Bytes / max(p.history.Last().Bytes, 1)
	}
}

// query asks the index for scores. If the index fails, query sets the basis to IndexFailed and returns nil.
func (p *pass) query(ctx context.Context, q client.Query) *api.RankScores {
	q.Model = p.Model.Base
	found, err := p.cfg.Query(ctx, q)
	if err == nil {
		return found
	}
	if ctx.Err() == nil {
		p.cfg.Warn("cannot query the index; routing by conversation and load", "error", err)
	}
	p.out.Basis = IndexFailed
	return nil
}

func (p *pass) use(found *api.RankScores, basis string) {
	p.out.Scores = p.Fleet.Scores(p.Model.Base, found)
	p.out.estimated = p.out.Scores
	p.out.Basis = basis
	p.out.prefixOnly = basis == Prefix
	if found.Partial {
		p.out.Basis = Partial
	} else if found.Stale {
		p.out.Basis = Stale
	}
}
