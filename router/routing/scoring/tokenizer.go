package scoring

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

const (
	// maxTokenizerAttempts bounds the servers that are asked for one prompt.
	maxTokenizerAttempts = 3
	// If a tokenizer has not responded after hedgeDelay, plus hedgePerByte for each byte of the request, a second
	// one is asked. Tokenizing 32 KB takes vLLM about 25 ms.
	hedgeDelay   = 100 * time.Millisecond
	hedgePerByte = 2 * time.Microsecond
	// backgroundTimeouts multiplies the timeout of a job for which no request waits.
	backgroundTimeouts = 15
	// slowFor is how long a slow or failing tokenizer is used only as a last resort.
	slowFor = 10 * time.Second
	// After timeoutsToSkip timeouts in a row, a tokenizer gets only one request in each period of slowFor.
	timeoutsToSkip = 3
	// The search for a tokenizer begins at the same engine for turnsPerEngine requests, so that these can reuse a
	// connection. After maxSearch engines without an idle one, the search accepts a busy one.
	turnsPerEngine = 16
	maxSearch      = 128
	// maxAddedTokens bounds the special tokens before a text. Tokenizers add one or two.
	maxAddedTokens = 8
	// traitsFor is how long a fact about an engine's routes is trusted.
	traitsFor = time.Minute
)

// Tokenizers chooses a server to tokenize each prompt: a dedicated tokenizer, or one of the model's engines. It is
// safe for concurrent use.
type Tokenizers struct {
	Dedicated []*upstream.Engine // preferred to the engines
	timeout   time.Duration
	began     time.Time

	mu      sync.Mutex
	servers map[*upstream.Engine]*tokenizerState
	turn    uint64
}

// NewTokenizers returns tokenizers that give up on a request after timeout.
func NewTokenizers(dedicated []*upstream.Engine, timeout time.Duration) *Tokenizers {
	return &Tokenizers{
		Dedicated: dedicated,
		timeout:   timeout,
		began:     time.Now(),
		servers:   map[*upstream.Engine]*tokenizerState{},
		turn:      uint64(rand.Uint32()) * turnsPerEngine, // routers begin at different engines
	}
}

func (p *Tokenizers) now() time.Duration { return time.Since(p.began) }

func (p *Tokenizers) markSlow(e *tokenizerState) { e.slowUntil.Store(int64(p.now() + slowFor)) }

// tokenizerState is what is known about an engine as a tokenizer.
type tokenizerState struct {
	*upstream.Engine
	dedicated bool
	slowUntil atomic.Int64 // a value of Tokenizers.now
	running   atomic.Int32
	timeouts  atomic.Int32 // in a row
	facts     sync.Map     // each fact is keyed by a render path, excludesTools, ignoresFormat, a request.ToolChoice or a release
}

func (p *Tokenizers) serverLocked(e *upstream.Engine) *tokenizerState {
	if p.servers[e] == nil {
		p.servers[e] = &tokenizerState{Engine: e, dedicated: slices.Contains(p.Dedicated, e)}
		context.AfterFunc(e.Context, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			delete(p.servers, e)
		})
	}
	return p.servers[e]
}

type fact struct {
	value   bool
	expires time.Time
}

const (
	excludesTools = "excludes tools"
	ignoresFormat = "ignores a response format"
)

// release is a minor version of vLLM.
type release int

// fillsContext is the first release of vLLM that leaves room for only one output token when it cuts a prompt to
// fit the context.
const fillsContext release = 32

// These are the first releases whose /tokenize reads a chat's response format, and its options of the template.
const (
	tokenizesFormat  release = 34
	tokenizesOptions release = 35
)

func (e *tokenizerState) get(name any) (value, known bool) {
	f, ok := e.facts.Load(name)
	if !ok || time.Now().After(f.(fact).expires) {
		return false, false
	}
	return f.(fact).value, true
}

func (e *tokenizerState) set(name any, value bool) {
	e.facts.Store(name, fact{value, time.Now().Add(traitsFor)})
}

// probe returns a fact about the engine, and calls ask unless the fact is still known. If the engine rejects the
// request, the fact is false. A refused key or a passing failure says nothing about the engine, and is returned as
// an error.
func (e *tokenizerState) probe(name any, ask func() (bool, error)) (bool, error) {
	value, known := e.get(name)
	if known {
		return value, nil
	}
	value, err := ask()
	if upstream.Unhealthy(err) || engineapi.StatusOf(err) == http.StatusUnauthorized {
		return false, err
	}
	e.set(name, value)
	return value, nil
}

func (e *tokenizerState) isFrom(ctx context.Context, job Job, r release) (bool, error) {
	value, known := e.get(r)
	if known {
		return value, nil
	}
	value, err := e.API(job.Authorization).IsFromRelease(ctx, int(r))
	if err == nil {
		e.set(r, value)
	}
	return value, err
}

// isBefore reports whether the server states a version before a release.
func (e *tokenizerState) isBefore(ctx context.Context, job Job, r release) bool {
	recent, err := e.isFrom(ctx, job, r)
	return err == nil && !recent
}

// Job is one request to tokenize.
type Job struct {
	Path, Authorization string
	Fields              request.Fields
	Reserve             func(bytes int) bool // grants the memory for the tokens
	Bytes               int                  // the size of the body
	Model               fleet.Model
	Needs               request.Dialect            // traits that the tokenizer must have; the tokens hold only for engines with these traits
	Media               bool                       // the prompt has media, which each further server would fetch and process again
	HasKey              func(context.Context) bool // reports whether the engines accept the client; nil = they do
	Background          bool                       // no request waits for the job
	Required            bool                       // a background job that no later turn would repeat, so it may use a busy server
}

var errNoTokenizer = errors.New("no tokenizer is available")

// Tokenize returns the prompt's tokens, or request.ErrNoPrompt if the prompt cannot be scored.
func (p *Tokenizers) Tokenize(ctx context.Context, job Job) (engineapi.Tokens, error) {
	switch tokens, err := job.Fields.Prompt(job.Path, job.Reserve); {
	case err != nil || !job.Model.Dialects.Has(job.Needs):
		return engineapi.Tokens{}, request.ErrNoPrompt
	case tokens != nil:
		if job.mayCutToFit(len(tokens)) {
			job.Fields = p.fit(ctx, job)
		}
		return truncated(job, engineapi.Tokens{IDs: tokens}, request.Added{})
	// A tokenizer fetches the media URLs in a prompt, so a client without a valid key must not get that far.
	// vLLM's /tokenize needs no key, and the picker may send its own.
	case job.HasKey != nil && job.Fields.MayNameURL() && !job.HasKey(ctx):
		return engineapi.Tokens{}, request.ErrNoPrompt
	case job.Background:
		return p.askInBackground(ctx, job)
	}
	return p.askTokenizers(ctx, job)
}

// tokenizingTime returns a time within which an idle server tokenizes a request.
func tokenizingTime(bytes int) time.Duration { return hedgeDelay + time.Duration(bytes)*hedgePerByte }

// askInBackground asks one server, with a long timeout. Unless the job is required, the server must not be
// tokenizing anything else for this router.
func (p *Tokenizers) askInBackground(ctx context.Context, job Job) (engineapi.Tokens, error) {
	worst := idle
	if job.Required {
		worst = slow
	}
	e := p.nextTokenizer(job, nil, worst, true)
	if e == nil {
		return engineapi.Tokens{}, errNoTokenizer
	}
	defer e.running.Add(-1)
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeouts*p.timeout)
	defer cancel()
	return e.tokenize(ctx, job)
}

// askTokenizers asks one server, and another if the first fails or is slow. Asking twice is safe, because
// tokenizing has no side effects.
//
// The first server is asked in the caller's goroutine, because starting and waking another costs as much as the
// exchange. If that server is late, a timer's goroutine supervises the attempts, and interrupts the caller at the end.
func (p *Tokenizers) askTokenizers(ctx context.Context, job Job) (engineapi.Tokens, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, p.timeout, errNoTokenizer)
	defer cancel()
	a := &attempts{Tokenizers: p, job: job, results: make(chan attemptResult, maxTokenizerAttempts), hedge: time.NewTimer(time.Hour)}
	defer a.hedge.Stop()
	first := a.choose(slow, true)
	if first == nil {
		return engineapi.Tokens{}, errNoTokenizer
	}
	outcome := make(chan attemptResult, 1)
	supervise := func() {
		tokens, err := a.supervise(ctx)
		cancel()
		outcome <- attemptResult{tokens: tokens, err: err}
	}
	late := time.AfterFunc(tokenizingTime(job.Bytes), supervise)
	a.run(ctx, first)
	if late.Stop() {
		supervise()
	}
	r := <-outcome
	return r.tokens, r.err
}

// attempts are the requests to tokenize one prompt. Only run is safe for concurrent use.
type attempts struct {
	*Tokenizers
	job     Job
	results chan attemptResult
	hedge   *time.Timer // fires when the latest attempt is late
	asked   []*tokenizerState
	running int
}

type attemptResult struct {
	engine *tokenizerState
	tokens engineapi.Tokens
	err    error
}

// choose returns the server for one more attempt, which the caller must run, or nil.
func (a *attempts) choose(worst fitness, dedicated bool) *tokenizerState {
	// The last attempt goes to an engine, in case all dedicated tokenizers fail.
	e := a.nextTokenizer(a.job, a.asked, worst, dedicated && len(a.asked) < maxTokenizerAttempts-1)
	if e == nil {
		return nil
	}
	a.asked = append(a.asked, e)
	a.running++
	if !a.job.Media {
		a.hedge.Reset(tokenizingTime(a.job.Bytes))
	}
	return e
}

func (a *attempts) run(ctx context.Context, e *tokenizerState) {
	tokens, err := e.tokenize(ctx, a.job)
	e.running.Add(-1)
	a.results <- attemptResult{e, tokens, err}
}

func (a *attempts) ask(ctx context.Context, worst fitness, dedicated bool) {
	if e := a.choose(worst, dedicated); e != nil {
		go a.run(ctx, e)
	}
}

// supervise waits for the running attempts, and starts further ones, until one has tokens or none is left.
func (a *attempts) supervise(ctx context.Context) (engineapi.Tokens, error) {
	err := errNoTokenizer
	for a.running > 0 {
		select {
		case <-a.hedge.C:
			late := a.asked[len(a.asked)-1]
			a.markSlow(late)
			// Only an idle server is asked in addition. If every engine is slow or busy, a second request would
			// only add to their load.
			a.ask(ctx, idle, true)
			if late.dedicated && late == a.asked[len(a.asked)-1] {
				a.ask(ctx, slow, false)
			}
		case r := <-a.results:
			a.running--
			err = r.err
			switch t := r.engine; {
			case err == nil:
				t.slowUntil.Store(0)
				t.timeouts.Store(0)
				return r.tokens, nil
			case ctx.Err() != nil:
				// A render route downloads the prompt's media, so a timeout with media may not be the server's
				// fault.
				if context.Cause(ctx) == errNoTokenizer && !a.job.Media {
					a.markSlow(t)
					t.timeouts.Add(1)
				}
			case errors.Is(err, engineapi.ErrTooManyTokens):
				return engineapi.Tokens{}, request.ErrNoPrompt
			case !errors.Is(err, request.ErrNoPrompt) && upstream.Unhealthy(err):
				a.markSlow(t)
				a.ask(ctx, slow, true)
			case t.dedicated: // a dedicated tokenizer may lack a route, a key or a model that the engines have
				a.ask(ctx, slow, false)
			default:
				return engineapi.Tokens{}, err // another engine would give the same error
			}
		}
	}
	return engineapi.Tokens{}, err
}

// fitness orders the servers that could tokenize a request, best first.
type fitness int

const (
	idle  fitness = iota
	busy          // already tokenizing for this router
	short         // the server's context may be too short, and a render route would then reject the prompt
	slow
	unusable
)

func (e *tokenizerState) fitness(job Job, now time.Duration) fitness {
	wasSlow := int64(now) < e.slowUntil.Load()
	switch context := e.BaseModel().MaxTokens; {
	case e.Frozen.Load(), !e.Dialect().Has(job.Needs), wasSlow && e.timeouts.Load() >= timeoutsToSkip:
		return unusable
	case e.Down.Load() || wasSlow:
		return slow
	case context > 0 && context < min(job.Bytes/2, job.Model.Context): // few prompts have under two bytes a token
		return short
	case e.running.Load() > 0:
		return busy
	}
	return idle
}

// nextTokenizer returns the fittest server that was not asked yet, and counts a request as running there. It
// returns nil if no server is at least as fit as worst. If dedicated is set, a working dedicated tokenizer is
// preferred to the engines.
func (p *Tokenizers) nextTokenizer(job Job, asked []*tokenizerState, worst fitness, dedicated bool) *tokenizerState {
	if len(asked) == maxTokenizerAttempts {
		return nil
	}
	var best *tokenizerState
	now := p.now()
	bestFitness := worst + 1
	p.mu.Lock()
	defer p.mu.Unlock()
	consider := func(engine *upstream.Engine) {
		e := p.serverLocked(engine)
		f := e.fitness(job, now)
		lessBusy := f == bestFitness && best != nil && e.running.Load() < best.running.Load()
		if (f < bestFitness || lessBusy) && !slices.Contains(asked, e) {
			best = e
			bestFitness = f
		}
	}
	p.turn++
	for i := 0; dedicated && i < len(p.Dedicated); i++ {
		if e := p.Dedicated[(p.turn+uint64(i))%uint64(len(p.Dedicated))]; len(e.Models()) == 0 || e.Lists(job.Model.Base) {
			consider(e)
		}
	}
	if targets := job.Model.Targets; best == nil || bestFitness > busy {
		for i := range targets {
			goodEnough := bestFitness == idle || i >= maxSearch && bestFitness <= busy
			if goodEnough {
				break
			}
			if t := targets[(p.turn/turnsPerEngine+uint64(i))%uint64(len(targets))]; !t.Draining {
				consider(t.Engine)
			}
		}
	}
	if best == nil {
		return nil
	}
	best.running.Add(1)
	if best.timeouts.Load() >= timeoutsToSkip {
		best.slowUntil.Store(int64(now + slowFor))
	}
	return best
}
