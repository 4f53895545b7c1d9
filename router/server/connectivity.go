package server

import (
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

// Reasons of Cluster.Isolation. With both, this node's responses are partial or stale.
const (
	ReasonIsolated = "isolated"  // other nodes are known to be healthy
	ReasonNoQuorum = "no_quorum" // the others may be healthy or dead
)

// shedEvery bounds the reconnections, which gain nothing if every node is impaired.
const shedEvery = 20 * time.Millisecond

// shedder closes the client connections of an impaired node. A TCP load balancer never moves an
// open connection, so clients reconnect until they reach a healthy node, and stay there.
type shedder struct {
	impaired atomic.Bool  // as of the latest isolation check
	last     atomic.Int64 // Unix nanoseconds
}

// due reports whether a connection should be closed now.
func (s *shedder) due() bool {
	if !s.impaired.Load() {
		return false
	}
	last := s.last.Load()
	now := time.Now().UnixNano()
	return time.Duration(now-last).Abs() >= shedEvery && s.last.CompareAndSwap(last, now)
}

// isolation also records the result for the shedder.
func (r *Router) isolation() (reason, cause string) {
	reason, cause = r.cluster.Isolation()
	r.shed.impaired.Store(reason != "")
	return reason, cause
}

// checkReady is Cluster.Ready with the further condition that the parameter check selects.
func (c *call) checkReady() (api.Readiness, error) {
	check := c.r.URL.Query().Get("check")
	if check != "" && check != "isolation" && check != "quorum" {
		return api.Readiness{}, &apiError{
			status: http.StatusBadRequest,
			text:   "query parameter check: want isolation or quorum, not " + strconv.Quote(check),
			field:  "check",
		}
	}
	state := c.router.cluster.Ready()
	if !state.Ready || check == "" {
		return state, nil
	}
	reason, cause := c.router.isolation()
	if reason == "" || reason == ReasonNoQuorum && check == "isolation" {
		return state, nil
	}
	return api.Readiness{Reason: reason, WaitingFor: cause}, nil
}

// announceStaleness marks a response that is read from the catalog alone.
func (c *call) announceStaleness() (query.Completeness, error) {
	m, refusal := c.router.cluster.Staleness()
	c.announce(m)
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
