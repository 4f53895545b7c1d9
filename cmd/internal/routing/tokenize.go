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

	"github.com/kvcluster/kvcluster/cmd/internal/engineapi"
)

const (
	// A second tokenizer is asked after hedgeDelay plus hedgePerByte for each byte of the request.
	// Tokenizing 32 KB takes vLLM about 25 ms.
	hedgeDelay, hedgePerByte = 100 * time.Millisecond, 2 * time.Microsecond
	// slowFor is how long a slow or failing tokenizer is a last resort.
	slowFor = 10 * time.Second
	// traitsFor is how long a fact about an engine's routes is trusted.
	traitsFor = time.Minute
)

// tokenizerTraits is what is known about an engine as a tokenizer.
type tokenizerTraits struct {
	slowUntil atomic.Int64 // Core.now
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
	bytes               int
	model               model
}

// tokenize returns the prompt's tokens. Tokenizing has no side effects, so a second server is
// asked when the first one fails or is slow.
func (c *Core) tokenize(ctx context.Context, job tokenization) ([]uint32, error) {
	first := job.model.targets[0].engine
	tokens, err := job.fields.prompt(job.path)
	switch {
	case err != nil:
		return nil, err
	case first.isSGLang() && job.fields.hasMedia(): // cached in a namespace that queries cannot name
		return nil, errNoPrompt
	case tokens != nil:
		return truncated(job, first, tokens), nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.TokenizeTimeout)
	defer cancel()
	type result struct {
		engine *engine
		tokens []uint32
		err    error
	}
	results, asked, running := make(chan result, maxAttempts), []*engine(nil), 0
	hedge := time.NewTimer(time.Hour)
	defer hedge.Stop()
	ask := func(e *engine) {
		if e == nil {
			return
		}
		asked, running = append(asked, e), running+1
		hedge.Reset(hedgeDelay + time.Duration(job.bytes)*hedgePerByte)
		go func() {
			tokens, err := c.tokenizeAt(ctx, e, job)
			results <- result{e, tokens, err}
		}()
	}
	err = errors.New("no tokenizer is available")
	for ask(c.nextTokenizer(job.model, nil, false)); running > 0; {
		select {
		case <-hedge.C:
			asked[len(asked)-1].traits.slowUntil.Store(int64(c.now() + slowFor))
			// If every tokenizer is slow, asking a second one only adds to their load.
			ask(c.nextTokenizer(job.model, asked, true))
		case r := <-results:
			running, err = running-1, r.err
			if err == nil {
				r.engine.traits.slowUntil.Store(0)
				return r.tokens, nil
			}
			if errors.Is(err, errNoPrompt) || !unhealthy(err) || ctx.Err() != nil {
				return nil, err // another server would say the same
			}
			r.engine.traits.slowUntil.Store(int64(c.now() + slowFor))
			ask(c.nextTokenizer(job.model, asked, false))
		}
	}
	return nil, err
}

// nextTokenizer rotates over the best servers that were not asked yet. It may return nil.
func (c *Core) nextTokenizer(m model, asked []*engine, onlyFast bool) *engine {
	if len(asked) == maxAttempts {
		return nil
	}
	var servers []*engine
	for _, e := range c.tokenizers {
		if len(e.models()) == 0 || e.lists(m.base) {
			servers = append(servers, e)
		}
	}
	if servers == nil {
		for _, t := range m.targets {
			if !t.draining && (servers == nil || servers[len(servers)-1] != t.engine) {
				servers = append(servers, t.engine)
			}
		}
	}
	now := c.now()
	var fast, slow []*engine
	c.mu.Lock()
	for _, e := range servers {
		switch s := e.health.standing(now); {
		case slices.Contains(asked, e) || s == unresponsive && e.frozen.Load():
		case s <= paced && int64(now) >= e.traits.slowUntil.Load():
			fast = append(fast, e)
		case !onlyFast:
			slow = append(slow, e)
		}
	}
	c.mu.Unlock()
	if fast == nil {
		fast = slow
	}
	if fast == nil {
		return nil
	}
	return fast[c.turn.Add(1)%uint32(len(fast))]
}

// tokenizeAt prefers the engine's render route, which shares the code of its inference route.
func (c *Core) tokenizeAt(ctx context.Context, e *engine, job tokenization) ([]uint32, error) {
	server, f := c.api(e, job.authorization), job.fields
	name := job.model.base
	if !e.lists(name) { // a worker may be registered under a name that its engine does not serve
		name = cmp.Or(e.baseModel().ID, name)
	}
	if absent, _ := e.traits.get(job.path); !absent {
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
	if job.path != ChatPath && job.path != CompletionsPath {
		return nil, errNoPrompt
	}
	withoutTools := f["tool_choice"].Str == "none" && f.hasAny("tools") && !e.isSGLang() && excludesUnusedTools(ctx, e, server, name)
	tokens, err := server.Tokenize(ctx, f.tokenizeBody(job.path, name, e.isSGLang(), withoutTools))
	return truncated(job, e, tokens), err
}

func truncated(job tokenization, e *engine, tokens []uint32) []uint32 {
	if e.isSGLang() {
		return tokens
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
