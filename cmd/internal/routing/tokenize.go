package routing

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
)

const (
	// A second tokenizer is asked after hedgeDelay plus hedgePerByte for each byte of the request.
	// Tokenizing 32 KB takes vLLM about 25 ms.
	hedgeDelay, hedgePerByte = 100 * time.Millisecond, 2 * time.Microsecond
	// slowFor is how long a slow or failing tokenizer is a last resort.
	slowFor = 10 * time.Second
	// After timeoutsToSkip timeouts in a row, a tokenizer gets one request in each slowFor.
	timeoutsToSkip = 3
	// The search for a tokenizer begins at one engine for turnsPerEngine requests, which reuse a
	// connection. It accepts a busy one after maxSearch engines.
	turnsPerEngine, maxSearch = 16, 128
	// traitsFor is how long a fact about an engine's routes is trusted.
	traitsFor = time.Minute
)

// tokenizerTraits is what is known about an engine as a tokenizer.
type tokenizerTraits struct {
	slowUntil atomic.Int64 // Core.now
	running   atomic.Int32
	timeouts  atomic.Int32 // in a row
	facts     sync.Map     // a render path or excludesTools to a fact
}

type fact struct {
	value   bool
	expires time.Time
}

const excludesTools = "excludes tools"

func (t *tokenizerTraits) get(name string) (value, known bool) {
	f, ok := t.facts.Load(name)
	if !ok || time.Now().After(f.(fact).expires) {
		return false, false
	}
	return f.(fact).value, true
}

func (t *tokenizerTraits) set(name string, value bool) {
	t.facts.Store(name, fact{value, time.Now().Add(traitsFor)})
}

// tokenization is one request to tokenize.
type tokenization struct {
	path, authorization string
	fields              fields
	body                *Body // is charged for the tokens
	bytes               int
	model               model
}

var errNoTokenizer = errors.New("no tokenizer is available")

// tokenize returns the prompt's tokens.
func (c *Core) tokenize(ctx context.Context, job tokenization) ([]uint32, error) {
	first := job.model.targets[0].engine
	if first.isSGLang() && job.fields.hasMedia() { // cached in a namespace that queries cannot name
		return nil, errNoPrompt
	}
	tokens, err := job.fields.prompt(job.path, job.body.Charge)
	switch {
	case err != nil:
		return nil, err
	case tokens != nil:
		return truncated(job, tokens)
	}
	return c.askTokenizers(ctx, job)
}

// askTokenizers asks another server when one fails or is slow. Tokenizing has no side effects.
func (c *Core) askTokenizers(ctx context.Context, job tokenization) ([]uint32, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, c.cfg.TokenizeTimeout, errNoTokenizer)
	defer cancel()
	type result struct {
		engine *engine
		tokens []uint32
		err    error
	}
	results, asked, running := make(chan result, maxAttempts), []*engine(nil), 0
	hedge := time.NewTimer(time.Hour)
	defer hedge.Stop()
	ask := func(worst fitness, dedicated bool) {
		// The last attempt is kept for an engine.
		e := c.nextTokenizer(job, asked, worst, dedicated && len(asked) < maxAttempts-1)
		if e == nil {
			return
		}
		asked, running = append(asked, e), running+1
		hedge.Reset(hedgeDelay + time.Duration(job.bytes)*hedgePerByte)
		go func() {
			tokens, err := c.tokenizeAt(ctx, e, job)
			e.traits.running.Add(-1)
			results <- result{e, tokens, err}
		}()
	}
	err := errNoTokenizer
	for ask(slow, true); running > 0; {
		select {
		case <-hedge.C:
			late := asked[len(asked)-1]
			late.traits.slowUntil.Store(int64(c.now() + slowFor))
			// If every engine is slow, asking a second one only adds to their load.
			ask(short, true)
			if late.tokenizerOnly && late == asked[len(asked)-1] {
				ask(slow, false)
			}
		case r := <-results:
			running, err = running-1, r.err
			switch t := &r.engine.traits; {
			case err == nil:
				t.slowUntil.Store(0)
				t.timeouts.Store(0)
				return r.tokens, nil
			case ctx.Err() != nil:
				// A render route downloads media, which may be what is slow.
				if context.Cause(ctx) == errNoTokenizer && !job.fields.hasMedia() {
					t.slowUntil.Store(int64(c.now() + slowFor))
					t.timeouts.Add(1)
				}
			case errors.Is(err, engineapi.ErrTooManyTokens):
				return nil, errNoPrompt
			case !errors.Is(err, errNoPrompt) && unhealthy(err):
				t.slowUntil.Store(int64(c.now() + slowFor))
				ask(slow, true)
			case r.engine.tokenizerOnly: // it may lack a route, a key or a model that the engines have
				ask(slow, false)
			default:
				return nil, err // another engine would say the same
			}
		}
	}
	return nil, err
}

// fitness orders the servers that could tokenize a request, best first.
type fitness int

const (
	idle  fitness = iota
	busy          // tokenizing for this replica
	short         // its context may be too short, and a render route then rejects the prompt
	slow
	unusable
)

// fitnessLocked rates a server. The caller holds Core.mu.
func (c *Core) fitnessLocked(e *engine, job tokenization, now time.Duration) fitness {
	standing, wasSlow := e.health.standing(now), int64(now) < e.traits.slowUntil.Load()
	switch context := e.baseModel().MaxTokens; {
	case standing == unresponsive && e.frozen.Load(), wasSlow && e.traits.timeouts.Load() >= timeoutsToSkip:
		return unusable
	case standing > paced || wasSlow:
		return slow
	case context > 0 && context < min(job.bytes/2, job.model.context): // few prompts have under two bytes a token
		return short
	case e.traits.running.Load() > 0:
		return busy
	}
	return idle
}

// nextTokenizer returns the fittest server that was not asked yet, and counts a request as
// running there. It returns nil if none is as fit as worst. A dedicated tokenizer that works is
// preferred to the engines.
func (c *Core) nextTokenizer(job tokenization, asked []*engine, worst fitness, dedicated bool) *engine {
	if len(asked) == maxAttempts {
		return nil
	}
	var best *engine
	now, bestFitness := c.now(), worst+1
	c.mu.Lock()
	defer c.mu.Unlock()
	consider := func(e *engine) {
		f := c.fitnessLocked(e, job, now)
		better := f < bestFitness || f == bestFitness && best != nil && e.traits.running.Load() < best.traits.running.Load()
		if better && !slices.Contains(asked, e) {
			best, bestFitness = e, f
		}
	}
	turn := uint64(c.turn.Add(1))
	for i := 0; dedicated && i < len(c.tokenizers); i++ {
		if e := c.tokenizers[(turn+uint64(i))%uint64(len(c.tokenizers))]; len(e.models()) == 0 || e.lists(job.model.base) {
			consider(e)
		}
	}
	if targets := job.model.targets; bestFitness > busy {
		start := turn/turnsPerEngine + uint64(c.began.UnixMicro()) // replicas begin at different engines
		for i := 0; i < len(targets) && bestFitness != idle && (i < maxSearch || bestFitness > busy); i++ {
			if t := targets[(start+uint64(i))%uint64(len(targets))]; !t.draining {
				consider(t.engine)
			}
		}
	}
	if best == nil {
		return nil
	}
	best.traits.running.Add(1)
	if best.traits.timeouts.Load() >= timeoutsToSkip {
		best.traits.slowUntil.Store(int64(now + slowFor))
	}
	return best
}

// tokenizeAt prefers the engine's render route, which shares the code of its inference route.
func (c *Core) tokenizeAt(ctx context.Context, e *engine, job tokenization) ([]uint32, error) {
	server, f := c.api(e, job.authorization), job.fields
	server.Reserve = job.body.Charge
	name := job.model.base
	if !e.lists(name) { // a worker may be registered under a name that its engine does not serve
		name = cmp.Or(e.baseModel().ID, name)
	}
	if absent, _ := e.traits.get(job.path); !absent && job.path != GeneratePath {
		tokens, err := server.Render(ctx, job.path, f.renderBody(name))
		switch engineapi.StatusOf(err) {
		// vLLM 0.35 responds with 403 unless it has --enable-scale-out.
		case http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented:
			e.traits.set(job.path, true)
		case http.StatusUnauthorized: // vLLM's key does not guard /tokenize
		default:
			return tokens, err
		}
	}
	if job.path == ResponsesPath || job.path == MessagesPath {
		return nil, errNoPrompt
	}
	withoutTools := f["tool_choice"].Str == "none" && f.hasAny("tools") && !e.isSGLang() && excludesUnusedTools(ctx, e, server, name)
	tokens, err := server.Tokenize(ctx, f.tokenizeBody(job.path, name, e.isSGLang(), withoutTools))
	if err != nil {
		return nil, err
	}
	return truncated(job, tokens)
}

func truncated(job tokenization, tokens []uint32) ([]uint32, error) {
	e := job.model.targets[0].engine
	if e.isSGLang() {
		return tokens, nil
	}
	return job.fields.truncate(tokens, e.baseModel().MaxTokens)
}

func excludesUnusedTools(ctx context.Context, e *engine, server engineapi.Engine, model string) bool {
	excludes, known := e.traits.get(excludesTools)
	if !known {
		var err error
		excludes, err = server.ExcludesUnusedTools(ctx, model)
		if status := engineapi.StatusOf(err); err == nil || status != 0 && status != http.StatusUnauthorized {
			e.traits.set(excludesTools, excludes)
		}
	}
	return excludes
}
