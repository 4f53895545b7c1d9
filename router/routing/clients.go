package routing

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/scoring"
)

// clients counts what the clients received since the last report.
type clients struct {
	mu sync.Mutex
	api.Clients
	refusedRoute, rewrite  string
	refusedAt, rewrittenAt time.Time
}

// reportRefusalFor is how long a refused render route is reported. That is longer than a tokenizer remembers the
// refusal, so the report has no gaps while such requests arrive.
const reportRefusalFor = 90 * time.Second

func (c *Core) renderRefused(path string, engine *url.URL) {
	c.warn("an engine refuses to tokenize a route, whose requests then have no cache scores; start vLLM with --enable-scale-out",
		"route", path, "engine", engine.Redacted())
	c.clients.mu.Lock()
	defer c.clients.mu.Unlock()
	c.clients.refusedRoute = path
	c.clients.refusedAt = time.Now()
}

// reportRewriteFor is how long a chat template's rewrite of earlier turns is reported. It covers the time between
// the user messages of a few agents.
const reportRewriteFor = 10 * time.Minute

func (c *Core) rewritten(model, message string) {
	c.clients.mu.Lock()
	defer c.clients.mu.Unlock()
	c.clients.rewrite = clip(model + " at " + message)
	c.clients.rewrittenAt = time.Now()
}

func (c *Core) unannounced(tokens uint64) {
	c.metrics.unannounced.Add(float64(tokens))
	c.clients.mu.Lock()
	defer c.clients.mu.Unlock()
	c.clients.UnannouncedHits++
	c.clients.UnannouncedTokens += tokens
}

func (c *Core) routed(basis string, delay time.Duration) {
	c.metrics.decisions.WithLabelValues(basis).Inc()
	c.metrics.routing.Observe(delay.Seconds())
	c.clients.mu.Lock()
	defer c.clients.mu.Unlock()
	c.clients.Routed++
	c.clients.RoutingMicros += uint64(delay.Microseconds())
	if scoring.Failed(basis) {
		c.clients.Unscored++
	}
}

// responded counts a client's request by its final status. The cause describes an error.
func (c *Core) responded(status int, cause string) {
	n := &c.clients
	result := "ok"
	n.mu.Lock()
	defer n.mu.Unlock()
	n.Requests++
	if scan.Refusal(status) || scan.ServerError(status) {
		n.Failed++
		n.LastFailure = clip(cause)
		result = "failed"
	} else if status >= http.StatusBadRequest {
		n.Rejected++
		n.LastRejection = clip(cause)
		result = "rejected"
	}
	c.metrics.responses.WithLabelValues(result).Inc()
}

// Delivered records that the client received the result of this attempt, which must have ended. For each request,
// a front end calls either Delivered or Front.Refused, once.
func (a *Attempt) Delivered() {
	a.route.core.responded(a.outcome.Status, a.outcome.Label+" from "+a.target.Worker)
}

// Replaced is Delivered for a gateway that has responded with an error status of its own.
func (a *Attempt) Replaced(status int) {
	a.route.core.responded(status, fmt.Sprint(status, " from the gateway"))
}

func (c *Core) takeClients() api.Clients {
	c.clients.mu.Lock()
	counts := c.clients.Clients
	c.clients.Clients = api.Clients{}
	if time.Since(c.clients.refusedAt) < reportRefusalFor {
		counts.RouteWithoutScores = c.clients.refusedRoute
	}
	if time.Since(c.clients.rewrittenAt) < reportRewriteFor {
		counts.HistoryRewritten = c.clients.rewrite
	}
	c.clients.mu.Unlock()
	counts.ModelsWithoutWorkers = clip(strings.Join(c.modelsWithoutWorkers(), ", "))
	return counts
}

func (c *Core) modelsWithoutWorkers() []string {
	if f := c.fleet.Load(); f != nil {
		return f.Catalog.WithoutWorkers()
	}
	return nil
}
