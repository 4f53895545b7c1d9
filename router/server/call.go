package server

import (
	"encoding/json"
	"io"
	"net/http"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/quota"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
	"github.com/kvcluster/kvcluster/router/server/internal/misses"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// call is the state of one HTTP request. It belongs to the request's goroutine. Calls are pooled with their
// buffers.
type call struct {
	router *Router
	route  *route
	w      http.ResponseWriter
	r      *http.Request
	caller caller
	req    *query.Request // parsed body; nil before parsing and on routes without a body
	body   *bodyMemory    // nil before the body is read and after releaseBody
	tokens *tokenMemory   // backs req.Tokens; nil before parsing and after releaseBody
	out    []byte         // response under construction
	code   int            // status of the response; 0 = nothing written yet
	model  string         // for the access log
	member string         // member name from the URL path
	search *query.Scorer  // borrowed from Router.pool; nil = none
	ticket gate.Ticket
	writer query.Writer

	class         sizeClass    // of body and req
	input, output *quota.Grant // for the request and for its response
	large         *quota.Grant // a place among the large bodies

	observed misses.Query // here, so that it needs no allocation
}

// serve is the API's HTTP handler. It finds the route, runs it, and records metrics and the access log.
func (r *Router) serve(w http.ResponseWriter, req *http.Request) {
	r.running.Add(1)
	defer r.running.Done()
	start := time.Now()
	c, _ := r.calls.Get().(*call)
	if c == nil {
		c = &call{router: r}
	}
	c.w = w
	c.r = req
	c.code = 0
	c.model = ""
	c.req = nil
	c.route, c.member = r.findRoute(req.URL.Path)
	finished := false
	defer func() {
		c.releaseLimits()
		c.input.Release()
		c.output.Release()
		if finished {
			r.release(c)
		} else { // the call's memory is not reused
			c.handlePanic(recover(), start)
		}
	}()
	c.dispatch()
	c.account(start)
	finished = true
}

// findRoute returns the route of a path, and the member that the path names, if any.
func (r *Router) findRoute(path string) (rt *route, member string) {
	if rt := r.routes[path]; rt != nil {
		return rt, ""
	}
	if rt, member := r.memberRoute(path); rt != nil {
		return rt, member
	}
	if isDashboardPath(path) {
		return r.routes[dashboardPath], ""
	}
	return &r.unknown, ""
}

// handlePanic ends a request whose handler has panicked. It passes a deliberate abort on to net/http.
func (c *call) handlePanic(cause any, start time.Time) {
	if cause == http.ErrAbortHandler {
		c.account(start)
		panic(cause)
	}
	c.router.log.Error("handler panicked", "path", c.route.path, "cause", cause, "stack", string(debug.Stack()))
	if c.code == 0 {
		c.writeAPIError(&apiError{status: http.StatusInternalServerError, text: "internal error"})
	}
	c.account(start)
}

// dispatch runs the handler for the method. GET handlers serve HEAD too; net/http drops
// the body.
func (c *call) dispatch() {
	var handle func(*call) error
	switch c.r.Method {
	case http.MethodGet, http.MethodHead:
		handle = c.route.get
	case http.MethodPost:
		handle = c.route.post
	case http.MethodDelete:
		handle = c.route.delete
	}
	if handle != nil {
		c.serveGuarded(handle)
		return
	}
	if c.route.get == nil && c.route.post == nil && c.route.delete == nil {
		c.empty(http.StatusNotFound)
		return
	}
	var allow []string
	if c.route.get != nil {
		allow = append(allow, "GET", "HEAD")
	}
	if c.route.post != nil {
		allow = append(allow, "POST")
	}
	if c.route.delete != nil {
		allow = append(allow, "DELETE")
	}
	c.w.Header().Set("Allow", strings.Join(allow, ","))
	c.empty(http.StatusMethodNotAllowed)
}

// releaseLimits returns the place among the large bodies, the searcher and its slot, for which other requests may wait. It is idempotent.
func (c *call) releaseLimits() {
	c.large.Release()
	if c.search != nil {
		c.router.pool.Release(c.search)
		c.search = nil
	}
	c.ticket.Leave()
}

// account records the finished request in the metrics and the access log.
func (c *call) account(start time.Time) {
	took := time.Since(start)
	if c.route.query {
		c.router.queryTime.Add(int64(took))
	}
	if !c.route.uncounted {
		c.route.stats.Observe(c.r.Method, c.code, took)
	}
	c.logAccess(start, took)
}

// release returns a call and its buffers to their pools.
func (r *Router) release(c *call) {
	c.releaseBody()
	if c.req != nil {
		r.memory.requests[c.class].Put(c.req)
	}
	if cap(c.out) > maxPooledResponse {
		c.out = nil
	}
	c.class = 0
	c.input = nil
	c.output = nil
	c.large = nil
	c.w = nil
	c.r = nil
	c.req = nil
	r.calls.Put(c)
}

// json responds with a JSON body, which may be c.out.
func (c *call) json(status int, body []byte) { c.send(status, "application/json", body) }

// text responds with plain text.
func (c *call) text(status int, body string) {
	c.send(status, "text/plain; charset=utf-8", []byte(body))
}

func (c *call) empty(status int) {
	c.code = status
	c.w.Header().Set("Content-Length", "0")
	c.w.WriteHeader(status)
}

func (c *call) send(status int, contentType string, body []byte) {
	c.releaseLimits() // so that a client that reads slowly does not block other requests
	if status == http.StatusOK {
		c.releaseBody()
		if refusal := c.admitResponse(len(body)); refusal != nil {
			c.writeAPIError(refusal)
			return
		}
	}
	c.code = status
	if c.route != nil && c.route.changesWorkers {
		c.announceCatalog(c.router.cluster.View())
	}
	h := c.w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	c.w.WriteHeader(status)
	c.w.Write(body) // fails only if the client has disconnected
}

// ok responds with the standard body of a successful command.
func (c *call) ok(status int) error {
	c.json(status, []byte(`{"status":"ok"}`))
	return nil
}

// maxMisdirectedBody is how much of a refused request is read. An unread body resets the connection, and the
// client would miss the response.
const maxMisdirectedBody = 64 << 20

// asCluster implements api.ClusterHeader.
func asCluster(id string, next http.HandlerFunc) http.HandlerFunc {
	if id == "" {
		return next
	}
	own := []string{id}
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header()[api.ClusterHeader] = own
		if wanted := r.Header[api.ClusterHeader]; len(wanted) == 0 || wanted[0] == id {
			next(w, r)
			return
		}
		_, _ = io.CopyN(io.Discard, r.Body, maxMisdirectedBody)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusMisdirectedRequest)
		_ = json.NewEncoder(w).Encode(map[string]string{"error": "this node belongs to cluster " + id + ", and the request is for another"})
	}
}

// announceCatalog sets api.CatalogHeader.
func (c *call) announceCatalog(v *catalog.View) {
	c.w.Header()[api.CatalogHeader] = []string{strconv.FormatUint(v.Index, 10)}
}
