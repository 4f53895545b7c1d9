package router

import (
	"net/http"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
)

// Connectivity is implemented by a Cluster that a network partition can divide.
type Connectivity interface {
	// Staleness is Searcher.Completeness for a response that is read from the catalog alone.
	Staleness() (Completeness, error)
	// Isolation has the reason ReasonIsolated, ReasonNoQuorum or "".
	Isolation() Wait
	// CutLinks returns the pairs of live members that have no direct link.
	CutLinks() []api.CutLink
}

// Reasons of Connectivity.Isolation. With both, this node's responses are partial or stale.
const (
	ReasonIsolated = "isolated"  // other nodes are known to be healthy
	ReasonNoQuorum = "no_quorum" // the others may be healthy or dead
)

// isolation also records the result for announce.
func (r *Router) isolation() (w Wait) {
	if c, ok := r.cluster.(Connectivity); ok {
		w = c.Isolation()
	}
	r.isolated.Store(w.Reason == ReasonIsolated)
	return w
}

// checkReady is Cluster.Ready with the further condition that the parameter check selects.
func (c *call) checkReady() (api.Readiness, error) {
	check := c.r.URL.Query().Get("check")
	if check != "" && check != "isolation" && check != "quorum" {
		return api.Readiness{}, &apiError{status: http.StatusBadRequest, text: "query parameter check: want isolation or quorum, not " + strconv.Quote(check), field: "check"}
	}
	ready, wait := c.router.cluster.Ready()
	if ready && check != "" {
		wait = c.router.isolation()
		ready = wait.Reason == "" || wait.Reason == ReasonNoQuorum && check == "isolation"
	}
	return readiness(ready, wait), nil
}

// describeConnectivity adds cuts and isolation to the status of a cluster.
func (r *Router) describeConnectivity(out *api.Cluster) {
	if c, ok := r.cluster.(Connectivity); ok && out != nil {
		out.CutLinks = c.CutLinks()
		if w := r.isolation(); w.Reason == ReasonIsolated {
			out.Isolated = w.For
		}
	}
}

// announceStaleness marks a response that is read from the catalog alone.
func (c *call) announceStaleness() (m Completeness, refusal error) {
	if x, ok := c.router.cluster.(Connectivity); ok {
		m, refusal = x.Staleness()
		c.announce(m)
	}
	return m, refusal
}

// catalogError returns an error that a query gets from the catalog, such as an unknown model.
// Like a score, it is marked or refused if the catalog may be outdated.
func (c *call) catalogError(err error) error {
	if _, refusal := c.announceStaleness(); refusal != nil {
		return refusal
	}
	return err
}

// markStale wraps a route that lists replicated state. It is never refused, because operators
// need it without a quorum.
func markStale(handle func(*call) error) func(*call) error {
	return func(c *call) error {
		_, _ = c.announceStaleness()
		return handle(c)
	}
}
