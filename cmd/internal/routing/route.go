package routing

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/peers"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// maxAttempts bounds the engines that one request tries.
	maxAttempts = 3
	// hostCredit and diskCredit discount offloaded tokens, which must be loaded first.
	hostCredit, diskCredit = 0.8, 0.3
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
	// Eligible limits the engines by IP address and port; nil = all, with or without one.
	Eligible func(netip.AddrPort) bool
	// Lenient routes a request with a malformed body or an unknown model to any engine, which
	// then answers it.
	Lenient bool
	// ResponseHidden says that the front end will not see the response body.
	ResponseHidden bool
}

// Route is a request with what the index knows about its prompt. It does not keep the body.
// One goroutine at a time may use it and its attempts.
type Route struct {
	core    *Core
	targets []*target
	prompt  *policy.Prompt
	scores  map[string]api.Score
	basis   string
	stream  bool // the client asked for an event stream
	stores  bool // the response has an ID that later requests may name
	tried   []*engine
}

// Route finds and scores the candidates of a request. The first Next on the result succeeds.
func (c *Core) Route(ctx context.Context, req Request) (*Route, *Error) {
	began := time.Now()
	req.Body.complete()
	body, _ := req.Body.Bytes()
	path, responseID := classify(req.Path)
	f, err := parseFields(body)
	if err != nil && !req.Lenient && responseID == "" {
		return nil, Errorf(http.StatusBadRequest, "invalid_json", "the request body must be a JSON object: %v", err)
	}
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
	name := f.text("model")
	if name == "" && len(fleet.models) == 1 {
		name = fleet.names()[0]
	}
	m, known := fleet.resolve(name)
	if !known {
		if !req.Lenient && (responseID == "" || name != "") {
			return nil, c.unknownModel(ctx, fleet, name, req.Authorization)
		}
		m = model{targets: fleet.all}
	}
	r := &Route{
		core: c, basis: basisNoPrompt, stream: f["stream"].Bool(), stores: path == ResponsesPath,
		prompt: &policy.Prompt{Tokens: min(len(body)/bytesPerToken, maxEstimate)},
		targets: filter(m.targets, func(t *target) bool {
			address := t.engine.address.Load()
			return req.Eligible == nil || address != nil && req.Eligible(*address)
		}),
	}
	// Only its own engine has a stored response, so health and draining do not apply.
	if owner := c.responseOwner(ctx, responseID, r.targets, req.Authorization); owner != nil {
		r.targets, r.basis = owner, basisResponse
	} else if r.targets = filter(r.targets, func(t *target) bool { return !t.draining }); len(r.targets) == 0 {
		if !req.Lenient { // the error confirms that the model exists
			refusal = c.authenticate(ctx, fleet, req.Authorization)
		}
		return nil, cmp.Or(refusal, ErrNoEngine)
	} else if known && err == nil && responseID == "" {
		c.score(ctx, r, tokenization{path, req.Authorization, f, len(body), m})
	}
	if ctx.Err() != nil {
		return nil, Errorf(http.StatusServiceUnavailable, "canceled", "the request was canceled")
	}
	r.prompt.Streamed = r.stream && !req.ResponseHidden
	c.metrics.decisions.WithLabelValues(r.basis).Inc()
	c.metrics.routing.Observe(time.Since(began).Seconds())
	return r, nil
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
	for _, api := range []string{ChatPath, CompletionsPath, ResponsesPath, MessagesPath} {
		if strings.HasSuffix(path, api) {
			return api, ""
		}
	}
	_, rest, _ := strings.Cut(path, ResponsesPath+"/")
	responseID, _, _ = strings.Cut(rest, "/")
	return "", responseID
}

// score tokenizes the prompt and queries the index.
func (c *Core) score(ctx context.Context, r *Route, job tokenization) {
	tokens, err := c.tokenize(ctx, job)
	if errors.Is(err, errNoPrompt) || ctx.Err() != nil {
		return
	}
	if err != nil {
		c.warn("cannot tokenize; routing by load", "error", err)
		r.basis = basisTokenizer
		return
	}
	query := client.Query{
		Model: job.model.base, Group: c.cfg.Group, Lora: cmp.Or(job.model.lora, job.fields.text("lora_path")), Salt: job.fields.text("cache_salt"),
		Tokens: tokens[:len(tokens)-1], // engines always compute the last token
	}
	r.prompt = policy.NewPrompt(tokens, blockhash.NamespaceSeed(query.Model+"\x00"+query.Lora, query.Salt))
	call, cancel := context.WithTimeout(ctx, 2*c.cfg.IndexTimeout)
	defer cancel()
	scores, err := c.index.Query(call, query)
	if err != nil {
		if ctx.Err() == nil {
			c.warn("cannot query the index; routing by load", "error", err)
		}
		r.basis = basisIndex
		return
	}
	r.scores, r.basis = scores.Instances, basisCache
	if scores.Partial {
		r.basis = basisPartial
	} else if scores.Stale {
		r.basis = basisStale
	}
}

// Streams reports whether the client asked for an event stream.
func (r *Route) Streams() bool { return r.stream }

// cached returns the tokens that t holds in any tier, and their value to the policy. The
// index reports lower tiers per worker, so they count for the worker's best device rank.
func (r *Route) cached(t *target) (tokens, credit int) {
	s := r.scores[t.worker]
	device, listed := s.DP[t.rankKey]
	if !listed || device < s.GPU {
		return int(device), int(device)
	}
	return int(s.Disk), int(float64(device) + hostCredit*float64(s.CPU-s.GPU) + diskCredit*float64(s.Disk-s.CPU))
}

func (r *Route) untried(t *target) bool { return !slices.Contains(r.tried, t.engine) }

// HasNext reports whether another engine may be tried.
func (r *Route) HasNext() bool {
	return len(r.tried) < maxAttempts && slices.ContainsFunc(r.targets, r.untried)
}

// Next books the request on an engine that it has not tried. HasNext must be true.
func (r *Route) Next() *Attempt {
	if len(r.tried) > 0 {
		r.core.metrics.retries.Inc()
	}
	return r.book(filter(r.targets, r.untried))
}

func (r *Route) book(targets []*target) *Attempt {
	c := r.core
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	targets = bestStanding(targets, now)
	booking := c.ledger.Book(now, r.prompt, r.candidates(targets))
	a := &Attempt{route: r, target: targets[booking.Index], booking: booking, scanner: scanner{wantID: r.stores}}
	c.publishLocked(a.target)
	h := &a.target.engine.health
	a.trial = h.refusals > 0 && now >= h.heldUntil
	h.booked(now)
	r.tried = append(r.tried, a.target.engine)
	c.metrics.inFlight.Inc()
	return a
}

func (r *Route) candidates(targets []*target) []policy.Candidate {
	candidates := make([]policy.Candidate, len(targets))
	r.core.peers.Read(func(others map[peers.Rank]policy.Work) {
		for i, t := range targets {
			_, credit := r.cached(t)
			candidates[i] = policy.Candidate{Load: t.load, Peers: others[t.peerKey()], Cached: credit}
		}
	})
	return candidates
}

// bestStanding keeps the healthiest of the targets. The caller holds Core.mu.
func bestStanding(targets []*target, now time.Duration) []*target {
	of := func(t *target) standing {
		if t.streamErr != "" {
			return max(streamDead, t.engine.health.standing(now))
		}
		return t.engine.health.standing(now)
	}
	best := unresponsive
	for _, t := range targets {
		best = min(best, of(t))
	}
	return filter(targets, func(t *target) bool { return of(t) == best })
}
