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

	"go.opentelemetry.io/otel/trace"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
	"github.com/kvcluster/kvcluster/router/routing/tenancy"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

const (
	// maxAttempts bounds the engines that one request tries.
	maxAttempts      = 3
	codeUnknownModel = "model_not_found"
)

// errNoEngine means that every worker for a request has left, is draining or is excluded by the gateway.
var errNoEngine = request.NewError(http.StatusServiceUnavailable, "no_workers",
	"no worker is available for this request; check for missing or draining workers with: kvcluster workers")

// errDisaggregated means that the engines for a request run only prefill or only decode. The router does not pair
// such engines.
var errDisaggregated = request.NewError(http.StatusServiceUnavailable, "disaggregated_fleet",
	"the engines run only prefill or only decode: %s", api.DisaggregationAdvice)

// Request is an inference request.
type Request struct {
	// Path is the URL path without the query; "" = unknown.
	Path string
	Body *budget.Body
	// Authorization is sent with the calls that routing makes to engines, such as to tokenize the prompt.
	Authorization string
	// Client is the client's own Authorization value.
	Client string
	// HasKey reports whether the engines accept the client; nil = they do.
	HasKey func(context.Context) bool
	// Session is the value of Config.SessionHeader.
	Session string
	// Terms is what the headers say about the request's turn. The body may lower the priority.
	Terms queue.Terms
	// Eligible limits the engines by IP address and port. If it is nil, all engines are eligible, even those whose
	// address is not resolved yet.
	Eligible func(netip.AddrPort) bool
	// Lenient routes a request with an unknown model to any engine, which then answers it.
	Lenient bool
	// ResponseHidden says that the front end will not see the response body.
	ResponseHidden bool
	// FixedBody says that a change of the body would not reach the engine.
	FixedBody bool
	// SkipsQueue says that the request must not wait at the router.
	SkipsQueue bool
}

// Route is a parsed request, together with what the index knows about its prompt. A Route does not keep the body.
// Only one goroutine at a time may use a Route and its attempts.
type Route struct {
	core     *Core
	request  scheduler.Request
	path     string // the path of the request's API; "" = the request has no prompt
	work     request.Work
	dialects request.Dialect // the traits that any engine of the model has
	scored   scoring.Result
	unlisted uint64 // the hash of a model name that no engine lists; 0 = the name is listed
	adapter  bool   // the request names a LoRA adapter
	stream   bool   // the client asked for an event stream
	hidden   bool   // see Request.ResponseHidden
	discreet bool   // the scores may cover other tenants' prompts, so the client is not told the decision
	tried    []*upstream.Engine

	lost       int       // the tried engines that turned out to be dead, and do not count against maxAttempts
	deaths     int       // the engines that have died with the request, or with a suspect that had the same body
	background bool      // see Background
	span       *callSpan // nil without a tracer

	// For the access log.
	model string        // the name in the request
	delay time.Duration // the time for parsing and scoring
	last  *Attempt      // nil if no listed engine got the request
}

// parsed is what parsing passes to scoring. It shares the body's memory.
type parsed struct {
	scoring.Input
	responseID string        // the ID of a stored response that the request needs
	stored     scoring.Usage // the usage of that response
}

// Route parses and scores a request. A request that is not refused has at least one target. After a refusal, the result
// only describes the request.
func (c *Core) Route(ctx context.Context, req Request) (*Route, *request.Error) {
	began := time.Now()
	r := &Route{core: c, scored: scoring.Result{Basis: scoring.NoPrompt}, hidden: req.ResponseHidden}
	p := r.parse(req)
	if refusal := r.findTargets(ctx, req, p); refusal != nil {
		if !req.Lenient && p.Fleet != nil { // the error reveals whether the model exists, so check the client's key first
			refusal = cmp.Or(c.authenticate(ctx, p.Fleet, req.Authorization), refusal)
		}
		return r, refusal
	}
	switch {
	case p.Fields == nil || !r.request.Generation:
	case p.responseID == "":
		c.scorer.Score(ctx, p.Input, &r.request, &r.scored)
	default:
		c.scorer.Continue(p.Input, p.stored, &r.request, &r.scored)
	}
	if ctx.Err() != nil {
		return r, request.ErrCanceled
	}
	if len(r.request.Targets) == 0 { // only draining ranks were left, and the conversation is not theirs
		return r, errNoEngine
	}
	r.describeWork(p)
	r.request.SkipsQueue = req.SkipsQueue
	r.delay = time.Since(began)
	c.routed(r.scored.Basis, r.delay)
	return r, nil
}

func (r *Route) parse(req Request) *parsed {
	req.Body.Complete()
	body, _ := req.Body.Bytes()
	p := &parsed{Input: scoring.Input{Session: req.Session, Client: req.Client, ResponseHidden: req.ResponseHidden}}
	p.Authorization = req.Authorization
	p.FixedBody = req.FixedBody
	p.Reserve = req.Body.Charge
	p.Bytes = len(body)
	p.Fields, _ = request.Parse(body) // nil for a body that is not JSON, which the engine rejects
	p.Path, p.responseID = request.Classify(req.Path)
	if req.Path == "" {
		p.Path = p.Fields.InferPath()
	}
	if p.Path == request.ResponsesPath {
		p.responseID = p.Fields.Text("previous_response_id")
	}
	r.path = p.Path
	r.model = strings.Clone(clip(p.Fields.Text("model")))
	p.Work = p.Fields.Work(p.Path)
	p.HasKey = req.HasKey
	r.work = p.Work
	r.stream = p.Fields["stream"].Bool()
	r.background = p.Fields["background"].Bool()
	r.request = scheduler.Request{
		Terms:       req.Terms,
		Generation:  p.Path != "",
		Fingerprint: maphash.Bytes(r.core.seed, body),
		Prompt:      &policy.Prompt{Tokens: scoring.Estimate(len(body))},
	}
	return p
}

// describeWork tells the policy what the engine will do besides the prefill.
func (r *Route) describeWork(p *parsed) {
	prompt := r.request.Prompt
	prompt.Streamed = r.stream && !r.hidden
	if r.request.Generation {
		prompt.MaxOutput = p.Fields.OutputTokens()
		prompt.Samples = r.work.Samples
		prompt.Batch = r.work.Batch
		prompt.Adapter = policy.AdapterKey(p.Model.Lora)
		r.request.Unlisted = p.Model.Unlisted
	}
}

// findTargets sets the ranks that can serve the request, whatever their health.
func (r *Route) findTargets(ctx context.Context, req Request, p *parsed) (refusal *request.Error) {
	p.Fleet, refusal = r.core.routable()
	if refusal != nil {
		return refusal
	}
	if refusal := r.selectModel(ctx, req, p); refusal != nil {
		return refusal
	}
	holders := p.Model.Targets
	targets := p.Model.Serving
	if req.Eligible != nil {
		holders = scheduler.Filter(holders, func(t *scheduler.Target) bool {
			address := t.Engine.Address()
			return address != nil && req.Eligible(*address)
		})
		targets = scheduler.Filter(holders, func(t *scheduler.Target) bool { return !t.Draining })
	}
	// A stored response exists only on the engine that made it, so that engine gets the request even if it is
	// unhealthy or draining.
	if owner, usage := r.core.responseOwner(ctx, p.responseID, holders, req.Authorization); owner != nil {
		p.stored = usage
		targets = []*scheduler.Target{owner}
		r.scored.Basis = scoring.StoredResponse
	} else {
		r.acceptJoiningRanks(req, strings.Clone(p.Model.Lora))
		targets = r.withKeepers(p, targets, holders)
	}
	if len(targets) == 0 {
		return noEngineAmong(holders)
	}
	r.request.Targets = targets
	r.adapter = p.Model.Lora != ""
	r.dialects = p.Model.Dialects
	r.request.Terms.Priority = tenancy.Lower(req.Terms.Priority, p.Fields, r.dialects)
	r.discreet = p.Model.Dialects.Has(request.EventsOmitSalts)
	return nil
}

// withKeepers adds to the serving ranks those holders that are drained gradually, and would still keep the request's
// conversation. Scoring then drops the ones that do not have it.
func (r *Route) withKeepers(p *parsed, serving, holders []*scheduler.Target) []*scheduler.Target {
	now := time.Now()
	if now.UnixMilli() >= p.Fleet.DrainsEnd || p.responseID != "" {
		return serving
	}
	conversation := p.Fields.Conversation(p.Path, p.Session)
	targets := scheduler.Filter(holders, func(t *scheduler.Target) bool { return !t.Draining || t.Keeps(conversation, now) })
	r.request.Stays = len(targets) > len(serving)
	return targets
}

// selectModel sets the model, or returns why no engine should get the request.
func (r *Route) selectModel(ctx context.Context, req Request, p *parsed) *request.Error {
	name := p.Fields.Text("model")
	known := r.resolve(ctx, p, name)
	needsModel := name != "" || p.Path != "" && p.responseID == ""
	switch {
	case p.Fleet.Catalog.Miss(name):
		return errNoEngine
	case known:
	case !req.Lenient && p.Fields != nil && needsModel:
		return request.NewError(http.StatusNotFound, codeUnknownModel,
			"no worker serves model %.200q; available models: %.1000s", name, strings.Join(p.Fleet.Catalog.Names(), ", "))
	default:
		p.Model = p.Fleet.Catalog.All
	}
	return nil
}

// resolve sets the model that the request's names select. If no engine lists a name, an engine may just have
// loaded an adapter of that name, so resolve has the model lists read again. It skips that for a name that engines
// are known to serve without listing it.
func (r *Route) resolve(ctx context.Context, p *parsed, name string) (known bool) {
	p.Model, known = p.Fleet.Catalog.Resolve(p.Path, p.Fields)
	if !p.Model.Unlisted && (known || name == "") {
		return known
	}
	wanted := maphash.String(r.core.seed, cmp.Or(p.Model.Lora, name))
	if _, served := r.core.servedNames.Get(wanted); !served {
		r.core.watcher.awaitOwnNode(ctx)
		r.core.watcher.awaitSweep(ctx)
	}
	p.Fleet = r.core.fleet.Load()
	p.Model, known = p.Fleet.Catalog.Resolve(p.Path, p.Fields)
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
	return len(r.tried)-r.lost < maxAttempts && r.core.scheduler.Available(&r.request, r.untried)
}

// next books the request on an engine that it has not tried. Except for the first call, HasNext must have been true.
// Booking may wait, and fails if ctx ends meanwhile or the queue refuses the request.
func (r *Route) next(ctx context.Context) (*Attempt, error) {
	targets := r.request.Targets
	if r.tried != nil {
		targets = scheduler.Filter(targets, r.untried)
	}
	waitSpan := r.span.begin("wait", trace.SpanKindInternal)
	b, err := r.core.scheduler.Book(ctx, &r.request, targets)
	r.endWaitSpan(waitSpan)
	if err != nil {
		r.core.waits.abandoned(r)
		return nil, err
	}
	return r.newAttempt(b), nil
}

// servesModel reports whether an attempt's engine still has the model that the request names. It may wait for the
// engine's model list.
func (r *Route) servesModel(ctx context.Context, a *Attempt) bool {
	e := a.target.Engine
	if r.model == "" {
		return true
	}
	identified := r.core.scheduler.Identify(ctx, a.booking, r.core.transport.LastClosure(e.URL.Host))
	return identified && (!a.target.Replaced() || e.Lists(r.model))
}

// newAttempt begins the attempt for a booking, and predicts its cache hit.
func (r *Route) newAttempt(b *scheduler.Booking) *Attempt {
	if r.tried != nil {
		r.core.metrics.retries.Inc()
	}
	t := &b.Target
	scored := r.scored.Of(t)
	if r.tried == nil {
		scored.Chosen()
	}
	a := &Attempt{
		route:     r,
		booking:   b,
		target:    t,
		knownDown: t.Engine.Down.Load(),
		scored:    scored,
		span:      r.span.begin("forward", trace.SpanKindClient),
		queue:     r.core.waits.sent(r, t.Model),
		predicted: scored.Predict(&r.request, b),
		scanner:   scan.Response{Dialect: t.Engine.Dialect(), WantID: r.path == request.ResponsesPath},
	}
	b.Unscored = !a.predicted.Counted
	a.expectPool()
	r.core.activity.attempts.Store(a, nil)
	r.last = a
	r.tried = append(r.tried, t.Engine)
	if r.hidden {
		scored.Served(t)
	}
	return a
}
