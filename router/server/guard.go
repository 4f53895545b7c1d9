package server

import (
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// refusalLogInterval keeps a client without credentials from flooding the log.
const refusalLogInterval = time.Second

// guard enforces Access, and logs changes and refusals. The fields outside mu are immutable.
type guard struct {
	access Access
	log    *slog.Logger
	mu     struct {
		sync.Mutex
		refused [auth.Admin + 1]refusals // by required role
	}
}

// refusals counts the refused requests of one role.
type refusals struct {
	total, logged uint64 // logged is total as of the latest log line
	lastLog       time.Time
}

// admit returns the error to respond with, or nil.
func (g *guard) admit(w http.ResponseWriter, r *http.Request, who caller, d demand) *apiError {
	refusal := g.access.check(r, who, d)
	if refusal == nil {
		return nil
	}
	if refusal.status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="kvcluster"`)
	}
	if count := g.countRefusal(d.role); count > 0 {
		g.log.Warn("request refused",
			"route", d.route, "remote", r.RemoteAddr, "caller", who.String(), "status", refusal.status, "reason", refusal.text, "count", count)
	}
	return refusal
}

// countRefusal returns the refusals since the last log line, or 0 if the next line is not due.
func (g *guard) countRefusal(need auth.Role) (count uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := &g.mu.refused[need]
	r.total++
	if time.Since(r.lastLog) >= refusalLogInterval {
		count = r.total - r.logged
		r.logged = r.total
		r.lastLog = time.Now()
	}
	return count
}

// CollectMetrics implements metric.Source.
func (g *guard) CollectMetrics(out metric.Sink) {
	g.mu.Lock()
	refused := g.mu.refused
	g.mu.Unlock()
	out.Include(g.access.Files)
	for need := auth.Query; need <= auth.Admin; need++ {
		out.Counter("kvcluster_access_denied_total", "Requests refused for their token or origin, by required role.",
			refused[need].total, "role", need.String())
	}
}

// serveGuarded runs a route's handler if the caller has the route's role.
func (c *call) serveGuarded(handle func(*call) error) {
	g := c.router.guard
	d := demandOf(c.r.Method, c.route.path)
	c.caller = g.access.identify(c.r)
	if refusal := g.admit(c.w, c.r, c.caller, d); refusal != nil {
		c.writeAPIError(refusal)
		return
	}
	if d.role >= auth.Register {
		defer c.audit(d.role)
	}
	if err := handle(c); err != nil {
		c.writeError(err)
	}
}

// require refuses a request whose content, described by what, needs a role that no anonymous API grants.
func (c *call) require(need auth.Role, what string) error {
	if refusal := c.router.guard.admit(c.w, c.r, c.caller, demand{role: need, route: c.route.path, what: what}); refusal != nil {
		return refusal
	}
	return nil
}

// requireRightTo refuses a change of a worker that gets prompts, unless the caller has the role route.
func (c *call) requireRightTo(instance string) error {
	if c.router.guard.access.check(c.r, c.caller, demand{role: auth.Route}) == nil {
		return nil
	}
	if err := c.router.cluster.CatchUp(c.r.Context()); err != nil { // another node may have just registered the worker
		return err
	}
	w, _ := c.router.cluster.View().Worker(instance)
	if !w.GetsPrompts() {
		return nil
	}
	return c.require(auth.Route, "changing a worker that has a serving_url")
}

// protect makes a demand for a handler outside the route table.
func (g *guard) protect(d demand, next http.Handler) http.HandlerFunc {
	d.what = "this route"
	return func(w http.ResponseWriter, r *http.Request) {
		who := g.access.identify(r)
		if refusal := g.admit(w, r, who, d); refusal != nil {
			(&call{w: w, r: r}).writeAPIError(refusal)
			return
		}
		if d.role == auth.Admin {
			g.log.Info("admin call", "route", d.route, "remote", r.RemoteAddr, "caller", who.String())
		}
		next.ServeHTTP(w, r)
	}
}

// protectStarting guards a starting node, whose responses disclose its status and change nothing.
func (g *guard) protectStarting(now func() Starting) http.HandlerFunc {
	whole := startingHandler(now)
	// The stored workers have salts, so a client of the anonymous APIs gets 503 instead.
	limited := startingHandler(func() Starting {
		s := now()
		s.StoredWorkers = nil
		return s
	})
	return func(w http.ResponseWriter, r *http.Request) {
		d := demandOf(r.Method, r.URL.Path)
		d.route = "(starting)"
		d.role = min(d.role, auth.Query)
		if r.Method == http.MethodGet && isDashboardPath(r.URL.Path) {
			d.role = auth.Public
		}
		next := whole
		if a := &g.access; a.Closed && !a.admitsWhenClosed(r, a.identify(r), demand{role: auth.Query}) {
			next = limited
		}
		g.protect(d, next)(w, r)
	}
}

// warnIfExposed logs the protection that is missing on an address beyond loopback.
func (g *guard) warnIfExposed(addr net.Addr) {
	if tcp, ok := addr.(*net.TCPAddr); !ok || tcp.IP.IsLoopback() {
		return
	}
	switch a := &g.access; {
	case a.Closed:
		if a.AnonymousAPIs && !a.protects(auth.Register) {
			g.log.Warn("with --port, any client can query and register event sources through the APIs of Dynamo and the conductor", "address", addr.String())
		}
		return
	case !a.protects(auth.Admin):
		g.log.Warn("the HTTP API is reachable beyond loopback without tokens, so any client can remove nodes and workers; remove --insecure, or set --admin-token-file and --register-token-file",
			"address", addr.String())
		return
	case !a.protects(auth.Register):
		g.log.Warn("any client beyond loopback can register and unregister workers; remove --insecure, or set --register-token-file", "address", addr.String())
	}
	if g.access.TLS == nil {
		g.log.Warn("bearer tokens cross the network unencrypted; set --tls-cert-file and --tls-key-file", "address", addr.String())
	}
}

// audit logs a call that may change workers or the cluster. It omits headers, the query string and cache salts,
// which may be secret.
func (c *call) audit(need auth.Role) {
	args := []any{"method", c.r.Method, "route", c.route.path, "remote", c.r.RemoteAddr, "caller", c.caller.String(), "status", c.code}
	if c.member != "" {
		force, _ := queryBool(c.r.URL.Query(), "force") // the handler reports an invalid value
		args = append(args, "member", c.member[:min(len(c.member), query.MaxName)], "force", force)
	}
	if c.req != nil && c.code/100 != 4 { // a rejected body changed nothing, and its URL may hold credentials
		args = c.req.AppendWorker(args)
	}
	if need == auth.Admin {
		c.router.log.Info("admin call", args...)
	} else {
		c.router.log.Info("worker call", args...)
	}
}
