package routing

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/budget"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

// Call is one HTTP request at a front end. Only a POST to an inference route is routed by cache:
// for any other request, neither the response nor the choice of engine depends on a prompt.
type Call struct {
	front  *Front
	method string
	route  string // the decoded path, without a gateway's prefix; "" = unknown
	query  string

	authorization, session, contentType string
	encoding                            string       // of the body; "" = none, and a list if it has several
	body                                *budget.Body // nil before Route
	rewritten                           bool         // see Rewritten
	addedMembers                        []string     // the names that the attempts so far have set in the body
	passing                             *scan.Screen // see AdmitChunk

	listed   bool // the path is exactly a client route
	prefixed bool
	local    bool           // see MarkLocal
	keyless  bool           // the engine may serve it without its key
	denied   *request.Error // see Denied

	// For the access log.
	began  time.Time
	trace  string
	routed *Route // nil before Route
	status int    // see Answered
}

// NewCall classifies a request by its method, its escaped path and query, and its headers. A
// gateway that passes neither method nor target on gives "".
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
	if path != "" {
		c.classifyPath(path)
	}
	return c
}

// classifyPath sets which route the decoded path leads to, and whether the engines guard it.
func (c *Call) classifyPath(path string) {
	f := c.front
	clean := isClean(path)
	known := clean && (engineRoutes.contains(c.method, path) || isStoredResponse(c.method, path))
	added := clean && !known && f.extra.contains(c.method, path)
	c.listed = known || added
	if f.cfg.Gateway && clean && !c.listed {
		c.route = withoutPrefix(path)
		c.prefixed = c.route != path
	}
	// Browsers send no key with a preflight, and load balancers none with a health check.
	public := c.method == http.MethodOptions || c.method == http.MethodGet && path == "/health"
	unguarded := added || !clean || !isGuarded(c.route)
	c.keyless = unguarded && !public && !f.cfg.GatewayAuth
}

// Listed reports whether the request is for one of the engines' client routes, or an added one.
func (c *Call) Listed() bool { return c.listed }

// ListsModels reports whether a successful response should be Front.ModelList.
func (c *Call) ListsModels() bool { return c.method == http.MethodGet && c.route == ModelsPath }

// Keyless reports whether Next checks the client's key, which then holds only for that engine.
func (c *Call) Keyless() bool { return c.keyless }

// HeaderBytes returns the size of the header values that the call keeps.
func (c *Call) HeaderBytes() int {
	return len(c.route) + len(c.query) + len(c.authorization) + len(c.session) + len(c.contentType) + len(c.encoding)
}

// Route routes the call. The front end sets Body, Eligible and ResponseHidden in req. It then
// forwards what Body holds, which Route and Next may change; see Rewritten.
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
	req.Path = c.routingPath(ctx)
	req.Authorization = c.authorization
	req.Client = c.authorization
	req.Session = c.session
	req.Lenient = f.cfg.Gateway || !isGuarded(req.Path)
	if f.cfg.Gateway { // it often replaces the client's key after routing
		req.Authorization = cmp.Or(f.core.EngineAuthorization(), c.authorization)
	}
	req.HasKey = c.hasKey
	route, refusal := f.core.Route(ctx, req)
	c.routed = route
	confirmsModel := refusal == errNoEngine || refusal == errDisaggregated
	if confirmsModel && req.Lenient && !f.cfg.Gateway {
		refusal = cmp.Or(f.Authenticate(ctx, c.authorization), refusal)
	}
	return route, refusal
}

// routingPath returns Request.Path, which is "/" for a request that goes by load.
func (c *Call) routingPath(ctx context.Context) string {
	switch {
	case c.route == "":
		return ""
	case c.method == http.MethodOptions:
	case isStoredResponse(c.method, c.route):
		return c.route
	case c.method != http.MethodPost || !request.HasPrompt(c.route):
	// If the gateway keeps the prefix, the request reaches an unknown route, which may need no key.
	case !c.prefixed || c.hasKey(ctx):
		return c.route
	}
	return "/"
}

func (c *Call) hasKey(ctx context.Context) bool {
	return c.front.cfg.GatewayAuth || c.front.checkKey(ctx, nil, c.authorization) == nil
}

// Next books the next attempt, on an engine that still has the model. For a keyless route it first has that engine check the client's key.
func (c *Call) Next(ctx context.Context, route *Route) (*Attempt, *request.Error) {
	for {
		attempt, err := route.next(ctx)
		if err != nil {
			return nil, request.ErrCanceled
		}
		if !route.servesModel(ctx, attempt) {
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

// Denied returns the error that must replace an engine's response, or nil. An unlisted GET is let
// through without a valid key, because a gateway may answer it itself, as it does a health check.
func (c *Call) Denied() *request.Error { return c.denied }

func (c *Call) modelInURL() string {
	if name, ok := strings.CutPrefix(c.route, ModelsPath+"/"); ok {
		return name
	}
	query, _ := url.ParseQuery(c.query) // the engine validates the query
	return query.Get("model")
}
