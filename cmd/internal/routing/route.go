package routing

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// maxAttempts bounds the engines that one request tries.
	maxAttempts = 3
	// A prompt that was not tokenized is estimated from its bytes. The cap keeps an image from
	// counting as millions of tokens.
	bytesPerToken, maxEstimate = 4, 1 << 16
)

// The basis of a routing decision, as shown in metrics and X-Kvcluster-Basis.
const (
	basisCache     = "cache"
	basisPartial   = "partial"
	basisStale     = "stale"
	basisIndex     = "index_failed"
	basisTokenizer = "tokenizer_failed"
	basisNoPrompt  = "no_prompt"
	basisNoEvents  = "no_events"
	basisResponse  = "stored_response"
)

// ErrNoEngine means that every worker for a request is draining or excluded by the gateway.
var ErrNoEngine = Errorf(http.StatusServiceUnavailable, "no_workers", "no worker is available for this request; check for draining workers with: kvcluster workers")

// Request is an inference request.
type Request struct {
	// Path is the URL path without the query; "" = unknown.
	Path string
	Body *Body
	// Authorization is sent with the calls to engines that routing needs.
	Authorization string
	// Session is the value of Config.SessionHeader.
	Session string
	// Eligible limits the engines by IP address and port; nil = all, with or without one.
	Eligible func(netip.AddrPort) bool
	// Lenient routes a request with an unknown model to any engine, which then answers it.
	Lenient bool
	// ResponseHidden says that the front end will not see the response body.
	ResponseHidden bool
}

// Route is a request with what the index knows about its prompt. It does not keep the body.
// One goroutine at a time may use it and its attempts.
type Route struct {
	core        *Core
	canceled    <-chan struct{}
	targets     []*target
	prompt      *policy.Prompt
	scores      scores
	basis       string
	fingerprint uint64 // equal for a client's retries
	unlisted    uint64 // the hash of a model name that no engine lists; 0 = it is listed
	adapter     bool   // it names a LoRA adapter
	generation  bool   // it asks for generated tokens
	stream      bool   // the client asked for an event stream
	stores      bool   // the response has an ID that later requests may name
	tried       []*engine

	// mixed is set for a scored request with unindexed targets.
	mixed *mixedRoute
}

// mixedRoute holds what a Route needs to choose between indexed and unindexed ranks.
type mixedRoute struct {
	conversation uint64
	basis        string // of an attempt on an indexed rank
}

// Route finds and scores the candidates of a request. The first Next on the result succeeds.
func (c *Core) Route(ctx context.Context, req Request) (*Route, *Error) {
	began := time.Now()
	req.Body.complete()
	body, _ := req.Body.Bytes()
	path, responseID := classify(req.Path)
	f, malformed := parseFields(body) // the engine rejects a body that is not JSON
	if req.Path == "" {
		path = f.inferPath()
	}
	if path == ResponsesPath {
		responseID = f.text("previous_response_id")
	}
	fleet, refusal := c.routable()
	if refusal != nil {
		return nil, refusal
	}
	r := &Route{
		core: c, canceled: ctx.Done(), basis: basisNoPrompt, stream: f["stream"].Bool(), stores: path == ResponsesPath, generation: path != "",
		fingerprint: maphash.Bytes(c.seed, body), prompt: &policy.Prompt{Tokens: min(len(body)/bytesPerToken, maxEstimate)},
	}
	name := f.text("model")
	m, known := fleet.catalog.resolve(path, f)
	if wanted := cmp.Or(m.lora, name); m.unlisted || !known && name != "" {
		c.lookFor(ctx, wanted)
		fleet = c.fleet.Load()
		if m, known = fleet.catalog.resolve(path, f); m.unlisted || !known {
			r.unlisted = maphash.String(c.seed, wanted)
		}
	}
	if !known {
		if !req.Lenient && malformed == nil && (name != "" || path != "" && responseID == "") {
			return nil, c.unknownModel(ctx, fleet, name, req.Authorization)
		}
		m = fleet.catalog.all
	}
	r.targets, r.adapter = m.serving, m.lora != ""
	holders := m.targets
	if req.Eligible != nil {
		holders = filter(m.targets, func(t *target) bool {
			address := t.engine.address.Load()
			return address != nil && req.Eligible(*address)
		})
		r.targets = filter(holders, func(t *target) bool { return !t.draining })
	}
	// Only its own engine has a stored response, so health and draining do not apply.
	if owner := c.responseOwner(ctx, responseID, holders, req.Authorization); owner != nil {
		r.targets, r.basis = owner, basisResponse
	} else if len(r.targets) == 0 {
		if !req.Lenient { // the error confirms that the model exists
			refusal = c.authenticate(ctx, fleet, req.Authorization)
		}
		return nil, cmp.Or(refusal, ErrNoEngine)
	} else if malformed == nil && responseID == "" && r.generation {
		var tokens []uint32
		if fleet.unindexed > 0 && !slices.ContainsFunc(r.targets, isIndexed) {
			r.basis = basisNoEvents
		} else if m.base != "" {
			tokens = c.score(ctx, r, fleet, tokenization{path, req.Authorization, f, req.Body, len(body), m})
		}
		prompt, output := f.contextNeeded(tokens)
		if tokens == nil && !f.hasMedia() {
			prompt = r.prompt.Tokens
		}
		r.targets, r.prompt.MaxOutput = fleet.fitting(r.targets, prompt+max(output, 1)), output
		if !r.scores.known() || r.basis == basisPartial && len(r.scores.runs) == 0 {
			r.prompt.Conversation = f.conversation(path, req.Session)
		} else if fleet.unindexed > 0 && slices.ContainsFunc(r.targets, isUnindexed) {
			r.mixed = &mixedRoute{f.conversation(path, req.Session), r.basis}
		}
	}
	if ctx.Err() != nil {
		return nil, Errorf(http.StatusServiceUnavailable, "canceled", "the request was canceled")
	}
	r.prompt.Streamed, r.prompt.Unscored = r.stream && !req.ResponseHidden, !r.scores.known()
	c.metrics.decisions.WithLabelValues(r.basis).Inc()
	c.metrics.routing.Observe(time.Since(began).Seconds())
	return r, nil
}

// fitting returns the targets whose context holds a number of tokens. If none does, it returns
// those with the longest context, which then answer.
func (f *fleet) fitting(targets []*target, tokens int) []*target {
	if tokens <= f.shortestContext {
		return targets
	}
	longest := 0
	for _, t := range targets {
		longest = max(longest, t.maxTokens)
	}
	return filter(targets, func(t *target) bool { return t.maxTokens >= min(tokens, longest) })
}

// filter returns targets itself if it keeps them all.
func filter(targets []*target, keep func(*target) bool) []*target {
	drop := func(t *target) bool { return !keep(t) }
	if !slices.ContainsFunc(targets, drop) {
		return targets
	}
	return slices.DeleteFunc(slices.Clone(targets), drop)
}

// classify returns the API of a path, or the ID of the stored response that it addresses. It
// ignores a prefix, which a gateway may rewrite after routing.
func classify(path string) (api, responseID string) {
	for _, api := range []string{ChatPath, CompletionsPath, ResponsesPath, MessagesPath, GeneratePath} {
		if strings.HasSuffix(path, api) {
			return api, ""
		}
	}
	_, rest, _ := strings.Cut(path, ResponsesPath+"/")
	responseID, _, _ = strings.Cut(rest, "/")
	return "", responseID
}

// score tokenizes the prompt and queries the index. It returns the tokens, if it got any.
func (c *Core) score(ctx context.Context, r *Route, f *fleet, job tokenization) []uint32 {
	tokens, err := c.tokenize(ctx, job)
	if errors.Is(err, errNoPrompt) || ctx.Err() != nil {
		return nil
	}
	if err != nil {
		c.warn("cannot tokenize; routing by conversation and load", "error", err)
		r.basis = basisTokenizer
		return nil
	}
	query := client.Query{
		Model: job.model.base, Group: c.cfg.Group, Lora: job.model.lora, Salt: job.fields.text("cache_salt"),
		Tokens: tokens[:len(tokens)-1], // engines always compute the last token
	}
	r.prompt = policy.NewPrompt(tokens, blockhash.NamespaceSeed(query.Model+"\x00"+query.Lora, query.Salt))
	call, cancel := context.WithTimeout(ctx, 2*c.cfg.IndexTimeout)
	defer cancel()
	found, err := c.index.QueryRanks(call, query)
	if err != nil {
		if ctx.Err() == nil {
			c.warn("cannot query the index; routing by conversation and load", "error", err)
		}
		r.basis = basisIndex
		return tokens
	}
	r.scores, r.basis = scores{f.numbering(query.Model, found.Table), found.Runs}, basisCache
	if found.Partial {
		r.basis = basisPartial
	} else if found.Stale {
		r.basis = basisStale
	}
	return tokens
}

// Streams reports whether the client asked for an event stream.
func (r *Route) Streams() bool { return r.stream }

func (r *Route) untried(t *target) bool { return !slices.Contains(r.tried, t.engine) }

// HasNext reports whether another engine may be tried.
func (r *Route) HasNext() bool {
	return len(r.tried) < maxAttempts && slices.ContainsFunc(r.targets, r.untried)
}

// Next books the request on an engine that it has not tried. HasNext must be true. If that engine
// has been silent, Next first waits briefly for a probe, and chooses again if it fails.
func (r *Route) Next() *Attempt {
	c, targets := r.core, r.targets
	if len(r.tried) > 0 {
		c.metrics.retries.Inc()
		targets = filter(targets, r.untried)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for choices := 1; ; choices++ {
		a := r.bookLocked(targets)
		if len(targets) == 1 || choices > maxAttempts || r.confirmLocked(a.target.engine) {
			r.tried = append(r.tried, a.target.engine)
			return a
		}
		a.releaseLocked(false)
	}
}

// confirmLocked reports whether a request may go to e. It releases Core.mu while it waits.
func (r *Route) confirmLocked(e *engine) bool {
	c := r.core
	probed := c.awaitedProbeLocked(e, c.now())
	if probed == nil {
		return true
	}
	c.mu.Unlock()
	select {
	case <-probed:
	case <-r.canceled:
	case <-time.After(c.probeWait()):
	}
	c.mu.Lock()
	return e.health.standing(c.now()) == inService
}

func (r *Route) bookLocked(targets []*target) *Attempt {
	c := r.core
	now := c.now()
	list := r.shortlistLocked(targets, now)
	if r.mixed != nil {
		list.divide(r.mixed.conversation)
		r.prompt.Unscored = slices.ContainsFunc(list.targets, isUnindexed)
	}
	booking := c.ledger.Book(now, r.prompt, list.candidates)
	t := new(*list.targets[booking.Index]) // a long request must not keep the fleet's array alive
	s := t.state
	a := &Attempt{
		route: r, target: t, booking: booking, began: now, scanner: scanner{wantID: r.stores},
		predicted: -1, trial: s.health.refusals > 0 && now >= s.health.heldUntil,
	}
	if r.scores.known() && !t.unindexed {
		a.predicted = r.scores.tokens(t)
	}
	if r.mixed != nil {
		r.basis = r.mixed.basis
		if t.unindexed {
			r.basis = basisNoEvents
		}
	}
	if s.generations == 0 {
		s.waitingSince = now
	}
	s.health.booked(now)
	s.share.passedOver = 0
	a.countLocked(1)
	return a
}
