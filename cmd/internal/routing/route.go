package routing

import (
	"cmp"
	"context"
	"hash/maphash"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/apierror"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/budget"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/dialect"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/fleet"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/policy"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/request"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/scan"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/scheduler"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/tokenizer"
	"github.com/kvcluster/kvcluster/cmd/internal/routing/upstream"
)

const (
	// maxAttempts bounds the engines that one request tries.
	maxAttempts = 3
	// A prompt that was not tokenized is estimated from its bytes. The cap keeps an image from
	// counting as millions of tokens.
	bytesPerToken, maxEstimate = 4, 1 << 16
	codeUnknownModel           = "model_not_found"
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

// ErrNoEngine means that every worker for a request has left, is draining or is excluded by the gateway.
var ErrNoEngine = apierror.New(http.StatusServiceUnavailable, "no_workers", "no worker is available for this request; check for missing or draining workers with: kvcluster workers")

// Request is an inference request.
type Request struct {
	// Path is the URL path without the query; "" = unknown.
	Path string
	Body *budget.Body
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
	core     *Core
	request  scheduler.Request
	path     string // of its API; "" = it has no prompt
	scores   fleet.Scores
	needs    dialect.Dialect // the scores hold only for engines with these traits
	basis    string
	unlisted uint64 // the hash of a model name that no engine lists; 0 = it is listed
	adapter  bool   // it names a LoRA adapter
	stream   bool   // the client asked for an event stream
	tried    []*upstream.Engine
}

// parsed is what the first stage passes to the second. It shares the body's memory.
type parsed struct {
	tokenizer.Job
	fleet      *fleet.Fleet
	responseID string // of a stored response that the request needs
}

// Route parses and scores a request. The first Next on the result succeeds.
func (c *Core) Route(ctx context.Context, req Request) (*Route, *apierror.Error) {
	began, r := time.Now(), &Route{core: c, basis: basisNoPrompt}
	p := r.parse(req)
	if refusal := r.findTargets(ctx, req, p); refusal != nil {
		if !req.Lenient && p.fleet != nil { // the error tells whether the model exists
			refusal = cmp.Or(c.authenticate(ctx, p.fleet, req.Authorization), refusal)
		}
		return nil, refusal
	}
	if p.Fields != nil && p.responseID == "" && r.request.Generation {
		r.score(ctx, p, req.Session)
	}
	if ctx.Err() != nil {
		return nil, apierror.Canceled
	}
	r.request.Prompt.Streamed, r.request.Canceled = r.stream && !req.ResponseHidden, ctx.Done()
	c.metrics.decisions.WithLabelValues(r.basis).Inc()
	c.metrics.routing.Observe(time.Since(began).Seconds())
	return r, nil
}

func (r *Route) parse(req Request) *parsed {
	req.Body.Complete()
	body, _ := req.Body.Bytes()
	p := &parsed{Job: tokenizer.Job{Authorization: req.Authorization, Reserve: req.Body.Charge, Bytes: len(body)}}
	p.Fields, _ = request.Parse(body) // nil for a body that is not JSON, which the engine rejects
	p.Path, p.responseID = request.Classify(req.Path)
	if req.Path == "" {
		p.Path = p.Fields.InferPath()
	}
	if p.Path == request.ResponsesPath {
		p.responseID = p.Fields.Text("previous_response_id")
	}
	r.path, r.stream = p.Path, p.Fields["stream"].Bool()
	r.request = scheduler.Request{
		Generation: p.Path != "", Fingerprint: maphash.Bytes(r.core.seed, body), Prompt: &policy.Prompt{Tokens: min(len(body)/bytesPerToken, maxEstimate)},
	}
	return p
}

// findTargets sets the ranks that can serve the request, whatever their health.
func (r *Route) findTargets(ctx context.Context, req Request, p *parsed) (refusal *apierror.Error) {
	p.fleet, refusal = r.core.routable()
	if refusal != nil {
		return refusal
	}
	name := p.Fields.Text("model")
	switch known := r.resolve(ctx, p, name); {
	case p.fleet.Catalog.Miss(name):
		return ErrNoEngine
	case known:
	case !req.Lenient && p.Fields != nil && (name != "" || p.Path != "" && p.responseID == ""):
		return apierror.New(http.StatusNotFound, codeUnknownModel, "no worker serves model %.200q; available models: %.1000s", name, strings.Join(p.fleet.Catalog.Names(), ", "))
	default:
		p.Model = p.fleet.Catalog.All
	}
	holders, targets := p.Model.Targets, p.Model.Serving
	if req.Eligible != nil {
		holders = scheduler.Filter(holders, func(t *scheduler.Target) bool {
			address := t.Engine.Address()
			return address != nil && req.Eligible(*address)
		})
		targets = scheduler.Filter(holders, func(t *scheduler.Target) bool { return !t.Draining })
	}
	// Only its own engine has a stored response, so health and draining do not apply.
	if owner := r.core.responseOwner(ctx, p.responseID, holders, req.Authorization); owner != nil {
		targets, r.basis = []*scheduler.Target{owner}, basisResponse
	}
	if len(targets) == 0 {
		return ErrNoEngine
	}
	r.request.Targets, r.adapter = targets, p.Model.Lora != ""
	return nil
}

// resolve sets the model. An engine may just have loaded an adapter of an unlisted name, so the
// model lists are read again, unless engines are known to serve that name without listing it.
func (r *Route) resolve(ctx context.Context, p *parsed, name string) (known bool) {
	p.Model, known = p.fleet.Catalog.Resolve(p.Path, p.Fields)
	if !p.Model.Unlisted && (known || name == "") {
		return known
	}
	wanted := maphash.String(r.core.seed, cmp.Or(p.Model.Lora, name))
	if _, served := r.core.servedNames.Get(wanted); !served {
		r.core.watcher.awaitSweep(ctx)
	}
	p.fleet = r.core.fleet.Load()
	p.Model, known = p.fleet.Catalog.Resolve(p.Path, p.Fields)
	if p.Model.Unlisted || !known {
		r.unlisted = wanted
	}
	return known
}

// Streams reports whether the client asked for an event stream.
func (r *Route) Streams() bool { return r.stream }

func (r *Route) untried(t *scheduler.Target) bool { return !slices.Contains(r.tried, t.Engine) }

// HasNext reports whether another engine may be tried.
func (r *Route) HasNext() bool {
	return len(r.tried) < maxAttempts && r.core.scheduler.Available(&r.request, r.untried)
}

// Next books the request on an engine that it has not tried. HasNext must have been true.
func (r *Route) Next() *Attempt {
	if r.tried == nil {
		return r.book(r.request.Targets, true)
	}
	return r.book(scheduler.Filter(r.request.Targets, r.untried), true)
}

func (r *Route) book(targets []*scheduler.Target, confirm bool) *Attempt {
	if r.tried != nil {
		r.core.metrics.retries.Inc()
	}
	b := r.core.scheduler.Book(&r.request, targets, confirm)
	t, d := &b.Target, b.Target.Engine.Dialect()
	a := &Attempt{route: r, booking: b, target: t, basis: r.basis, predicted: -1, scanner: scan.Scanner{Dialect: d, WantID: r.path == request.ResponsesPath}}
	switch {
	case !r.scores.Known():
	case t.Unindexed:
		a.basis = basisNoEvents
	case d.Has(r.needs) && !(r.path == request.GeneratePath && t.RankHeader != "" && d.Has(dialect.GenerateIgnoresRank)):
		a.predicted = r.scores.Tokens(t)
	}
	b.Unscored, r.tried = a.predicted < 0, append(r.tried, t.Engine)
	return a
}
