package router

import (
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/internal/ui"
)

// refusalLogInterval keeps a client without credentials from flooding the log.
const refusalLogInterval = time.Second

// guard enforces Access, and logs changes and refusals. The fields outside mu are immutable.
type guard struct {
	access Access
	log    *slog.Logger
	mu     struct {
		sync.Mutex
		refused [roleAdmin + 1]refusals // by required role
	}
}

// refusals counts the refused requests of one role.
type refusals struct {
	total, logged uint64 // logged is total as of the latest log line
	lastLog       time.Time
}

// admit returns the caller, or the error to respond with. path must not come from the client
// unchecked, because it is logged.
func (g *guard) admit(w http.ResponseWriter, r *http.Request, path string, need role) (caller, *apiError) {
	who, refusal := g.access.check(r, need)
	if refusal == nil {
		return who, nil
	}
	if refusal.status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="kvcluster"`)
	}
	if count := g.countRefusal(need); count > 0 {
		g.log.Warn("request refused",
			"route", path, "remote", r.RemoteAddr, "caller", who.String(), "status", refusal.status, "reason", refusal.text, "count", count)
	}
	return who, refusal
}

// countRefusal returns the refusals since the last log line, or 0 if the next line is not due.
func (g *guard) countRefusal(need role) (count uint64) {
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
	for need := roleQuery; need <= roleAdmin; need++ {
		out.Counter("kvcluster_access_denied_total", "Requests refused for their token or origin, by required role.",
			refused[need].total, "role", need.String())
	}
}

// serveGuarded runs a route's handler if the caller has the route's role.
func (c *call) serveGuarded(handle func(*call) error) {
	g := c.router.guard
	need := roleOf(c.r.Method, c.route.path)
	who, refusal := g.admit(c.w, c.r, c.route.path, need)
	if refusal != nil {
		c.writeAPIError(refusal)
		return
	}
	if need >= roleRegister {
		defer c.audit(who, need)
	}
	if err := handle(c); err != nil {
		c.writeError(err)
	}
}

// protect requires a role for a handler outside the route table; name stands for its paths in the log.
func (g *guard) protect(name string, need role, next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		who, refusal := g.admit(w, r, name, need)
		if refusal != nil {
			(&call{w: w, r: r}).writeAPIError(refusal)
			return
		}
		if need == roleAdmin {
			g.log.Info("admin call", "route", name, "remote", r.RemoteAddr, "caller", who.String())
		}
		next.ServeHTTP(w, r)
	}
}

// protectStarting guards a starting node, whose responses disclose its status and change nothing.
func (g *guard) protectStarting(next http.Handler) http.HandlerFunc {
	protected := g.protect("(starting)", roleQuery, next)
	return func(w http.ResponseWriter, r *http.Request) {
		if roleOf(r.Method, r.URL.Path) == rolePublic || r.Method == http.MethodGet && ui.Owns(r.URL.Path) {
			next.ServeHTTP(w, r)
		} else {
			protected(w, r)
		}
	}
}

// warnIfExposed logs the protection that is missing on an address beyond loopback.
func (g *guard) warnIfExposed(addr net.Addr) {
	if tcp, ok := addr.(*net.TCPAddr); !ok || tcp.IP.IsLoopback() {
		return
	}
	switch a := &g.access; {
	case !a.protects(roleAdmin):
		g.log.Warn("the HTTP API is reachable beyond loopback without tokens, so any client can remove nodes and workers; set --admin-token-file and --register-token-file",
			"address", addr.String())
		return
	case !a.protects(roleRegister):
		g.log.Warn("any client beyond loopback can register and unregister workers; set --register-token-file", "address", addr.String())
	}
	if g.access.TLS == nil {
		g.log.Warn("bearer tokens cross the network unencrypted; set --tls-cert-file and --tls-key-file", "address", addr.String())
	}
}
