package routing

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

// Call is one HTTP request at a front end. Only a POST to an inference route is routed by cache. For any other
// request, neither the response nor the choice of engine depends on a prompt.
type Call struct {
	front  *Front
	method string
	route  string // the decoded path, without a gateway's prefix; "" = unknown
	query  string

	authorization, session, contentType string
	encoding                            string       // the body's encoding; "" = none, and a list if there are several
	body                                *budget.Body // nil before Route
	rewritten                           bool         // see Rewritten
	addedMembers                        []string     // the names that the attempts so far have set in the body
	passing                             *scan.Screen // see AdmitChunk

	terms           queue.Terms   // as far as the headers decide them
	priorityHeaders []string      // the engines' priority headers that the request has, but may not have
	bodyPriority    scan.Priority // see capPriority

	listed   bool // the path is exactly a client route
	added    bool // see Added
	prefixed bool
	local    bool           // see MarkLocal
	keyless  bool           // the engine may serve the route without checking its API key
	denied   *request.Error // see Denied

	span *callSpan // nil without a tracer

	// For the access log.
	began  time.Time
	trace  string
	routed *Route // nil before Route
	status int    // see Answered
}

// NewCall classifies a request by its method, its target and its headers. The target is the escaped path with the
// query. Method and target are "" if a gateway does not pass them on.
func (f *Front) NewCall(method, target string, header func(name string) (values []string)) *Call {
	target, _, _ = strings.Cut(target, "#")
	path, query, _ := strings.Cut(target, "?")
	if decoded, err := url.PathUnescape(path); err == nil {
		path = decoded
	}
	if method == http.MethodHead {
		method = http.MethodGet
	}
	c := &Call{
		front:         f,
		method:        cmp.Or(method, http.MethodPost),
		route:         path,
		query:         query,
		authorization: cmp.Or(header("Authorization")...),
		contentType:   cmp.Or(header("Content-Type")...),
		encoding:      encodingOf(header),
		began:         time.Now(),
	}
	if log := f.core.cfg.AccessLog; log != nil {
		c.trace = strings.Clone(clip(cmp.Or(header(log.traceHeader)...)))
	}
	if name := f.core.cfg.SessionHeader; name != "" {
		c.session = cmp.Or(header(name)...)
	}
	c.readTerms(header)
	if path != "" {
		c.classifyPath(path)
	}
	c.span = c.beginSpan(header)
	return c
}

// classifyPath sets which route the decoded path leads to, and whether the engines demand their API key for that
// route.
func (c *Call) classifyPath(path string) {
	f := c.front
	clean := isClean(path)
	known := clean && (engineRoutes.contains(c.method, path) || isStoredResponse(c.method, path))
	c.added = clean && !known && f.extra.contains(c.method, path)
	c.listed = known || c.added
	if f.cfg.Gateway && clean && !c.listed {
		c.route = withoutPrefix(path)
		c.prefixed = c.route != path
	}
	// Browsers send no key with a CORS preflight, and load balancers send none with a health check.
	public := c.method == http.MethodOptions || c.method == http.MethodGet && path == "/health"
	unguarded := c.added || !clean || !isGuarded(c.route)
	c.keyless = unguarded && !public && !f.cfg.GatewayAuth
}

// Listed reports whether the request is for one of the engines' client routes, or an added one.
func (c *Call) Listed() bool { return c.listed }

// Added reports whether the operator has added the request's route. Its API is unknown: the request may have side
// effects, and its stream may have any form.
func (c *Call) Added() bool { return c.added }

// ListsModels reports whether a successful response should be Front.ModelList.
func (c *Call) ListsModels() bool { return c.method == http.MethodGet && c.route == ModelsPath }

// Keyless reports whether the engines may serve the route without an API key. Next then checks the client's key
// with the chosen engine, so the request must not fall back on another engine.
func (c *Call) Keyless() bool { return c.keyless }

// HeaderBytes returns the size of the header values that the call keeps.
func (c *Call) HeaderBytes() int {
	return len(c.route) + len(c.query) + len(c.authorization) + len(c.session) + len(c.contentType) + len(c.encoding)
}

// Route screens the body, and parses and scores the request. The front end sets Body, Eligible and ResponseHidden
// in req, and Route sets the other fields. The front end must forward what Body holds afterwards, because Route
// and Next may change it; see Rewritten.
func (c *Call) Route(ctx context.Context, req Request) (*Route, *request.Error) {
	f := c.front
	c.body = req.Body
	defer req.Body.Discharge()
	view, refusal := c.admitBody(ctx, req.Body)
	if refusal != nil {
		return nil, refusal
	}
	if view != nil {
		defer view.Release()
		req.Body = view
	}
	req.FixedBody = view != nil || c.route == "" // a gateway that passes no path on also ignores a changed body
	req.Path = c.routingPath(ctx)
	req.Authorization = c.authorization
	req.Client = c.authorization
	req.Session = c.session
	req.Terms = c.terms
	req.Lenient = f.cfg.Gateway || !isGuarded(req.Path)
	if f.cfg.Gateway { // a gateway often replaces the client's key after routing
		req.Authorization = cmp.Or(f.core.EngineAuthorization(), c.authorization)
	}
	req.HasKey = c.hasKey
	scoreSpan := c.span.begin("score", trace.SpanKindInternal)
	route, refusal := f.core.Route(ctx, req)
	route.endScoreSpan(scoreSpan)
	route.span = c.span
	c.routed = route
	if refusal == nil {
		refusal = c.capPriority()
	}
	confirmsModel := refusal == errNoEngine || refusal == errDisaggregated
	if confirmsModel && req.Lenient && !f.cfg.Gateway {
		refusal = cmp.Or(f.Authenticate(ctx, c.authorization), refusal)
	}
	return route, refusal
}

// routingPath returns the value for Request.Path. That is "/" for a request that is routed by load alone.
func (c *Call) routingPath(ctx context.Context) string {
	switch {
	case c.route == "":
		return ""
	case c.method == http.MethodOptions:
	case isStoredResponse(c.method, c.route):
		return c.route
	case c.method != http.MethodPost || !request.HasPrompt(c.route):
	// If the gateway keeps the path's prefix, the request reaches an unknown route, which may need no key. So a
	// prefixed request is scored only for a client with a valid key.
	case !c.prefixed || c.hasKey(ctx):
		return c.route
	}
	return "/"
}

func (c *Call) hasKey(ctx context.Context) bool {
	return c.front.cfg.GatewayAuth || c.front.checkKey(ctx, nil, c.authorization) == nil
}

// Next books the next attempt on an engine that still serves the model, and prepares the body for that engine. For
// a keyless route, Next first has that engine check the client's key. Except for the first call, Route.HasNext
// must have been true.
func (c *Call) Next(ctx context.Context, route *Route) (*Attempt, *request.Error) {
	route.request.Arrived = c.began
	route.request.Bytes = c.body.Size()
	route.deaths = max(route.deaths, route.earlierDeaths())
	if route.killsEngines() {
		return nil, errKillsEngines
	}
	for {
		attempt, err := route.next(ctx)
		if err != nil {
			return nil, bookingError(err, route.request.Terms.Priority)
		}
		if !attempt.survives(ctx) || !route.servesModel(ctx, attempt) {
			attempt.End(Withheld, nil)
			if ctx.Err() != nil || !route.HasNext() {
				return nil, request.UnlessCanceled(ctx, errNoEngine)
			}
			continue
		}
		if refusal := c.addMembers(attempt); refusal != nil {
			attempt.End(Withheld, nil)
			return nil, refusal
		}
		if !c.keyless {
			return attempt, nil
		}
		refusal := c.front.checkKey(ctx, attempt.target.Engine, c.authorization)
		if refusal == nil {
			return attempt, nil
		}
		if !c.listed && c.method == http.MethodGet {
			c.denied = refusal
			return attempt, nil
		}
		if refusal != errKeyUnchecked {
			attempt.Responded(refusal.Status)
			return nil, refusal
		}
		attempt.End(Withheld, nil)
		if ctx.Err() != nil || !route.HasNext() {
			return nil, request.UnlessCanceled(ctx, refusal)
		}
	}
}

// Denied returns the error that must replace an engine's response, or nil. A GET for an unlisted path is let
// through without a valid key, because the gateway may answer it itself, as for a health check. If an engine
// answers instead, the client must not see the response.
func (c *Call) Denied() *request.Error { return c.denied }

func (c *Call) modelInURL() string {
	if name, ok := strings.CutPrefix(c.route, ModelsPath+"/"); ok {
		return name
	}
	query, _ := url.ParseQuery(c.query) // the engine validates the query
	return query.Get("model")
}
