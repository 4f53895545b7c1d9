package server

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// beginSearch borrows a searcher as c.search, and starts a request on an index group.
func (c *call) beginSearch(g *catalog.Group, l *query.Limits) error {
	if err := c.enterGate(c.clientTimeout()); err != nil {
		return err
	}
	c.search = c.router.pool.Acquire(c)
	// Backlogs are read before the index, because they may end before the response.
	var backlogs []api.Backlog
	for _, b := range c.router.cluster.AppendBacklogs(nil) {
		if delays(&b, g.ID, l) {
			backlogs = append(backlogs, b.Backlog)
		}
	}
	ctx := c.r.Context()
	if c.route.explains {
		ctx = indexer.WithUncounted(ctx)
	}
	c.search.Begin(ctx, backlogs, c.router.reports.Doubts())
	return nil
}

// RoutersDoubts returns the doubts that routers report at the moment, or nil. It takes no lock.
func (r *Router) RoutersDoubts() *catalog.Uncommitted { return r.reports.Doubts() }

// doubtsOf describes the doubts of one rank, as a query would.
func (r *Router) doubtsOf(g *catalog.Group, rank *catalog.Rank) []api.Doubt {
	return query.DescribeDoubts(r.reports.Doubts().Doubts(g, rank))
}

// delays reports whether a backlog can hold events of a query's candidates. It then marks the response whichever
// ranks that credits, because the unapplied events include stores.
func delays(b *Backlog, group uint32, l *query.Limits) bool {
	if b.Streams > 0 && b.Group != group {
		return false
	}
	if b.Replicas || b.Delays == nil {
		return true
	}
	return !l.Restricted || b.Delays(l.Candidates)
}

// endSearch ends the searcher's request, counts the response, and sets the headers for a partial or stale one.
// hinted means that the response uses unconfirmed blocks of a peer's dump, and withText that it names what it lacks.
func (c *call) endSearch(hinted, withText bool) (query.Completeness, error) {
	m, err := c.search.End(withText)
	switch {
	case c.route.explains:
	case err != nil:
		c.router.metrics.CountRefusal()
	default:
		c.router.metrics.CountResponse(m.Partial, m.Stale)
	}
	if err != nil {
		return m, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	m.Stale = m.Stale || hinted // not in the metric, whose alert means an outdated shard map
	c.announce(m)
	return m, nil
}

// maxHeader bounds a header value in bytes, because proxies reject long headers.
const maxHeader = 1024

// headerText joins parts, replaces all but printable ASCII, and truncates the result to maxHeader bytes.
func headerText(parts []string) string {
	b := make([]byte, 0, maxHeader+len(", "))
	for i, part := range parts {
		if i > 0 {
			b = append(b, ", "...)
		}
		for _, r := range part {
			if len(b) >= maxHeader {
				return string(b[:maxHeader-3]) + "..."
			}
			if r < ' ' || r > '~' {
				r = '?'
			}
			b = append(b, byte(r))
		}
	}
	return string(b)
}

// announce sets the headers that mark a response. They serve proxies, and dialects whose bodies have no field
// for the marks. On an impaired node it may also close the connection (see shedder).
func (c *call) announce(m query.Completeness) {
	if (m.Partial || m.Stale) && c.router.shed.due() {
		c.w.Header().Set("Connection", "close")
	}
	if m.Partial {
		c.w.Header().Set("X-Kvcluster-Partial", cmp.Or(headerText(m.Missing), "true"))
	}
	if m.Stale {
		age := "true"
		if m.MapAge > 0 {
			age = "true; map_age_ms=" + strconv.FormatInt(m.MapAge.Milliseconds(), 10)
		}
		c.w.Header().Set("X-Kvcluster-Stale", age)
	}
	if n := m.EventsLost.Ranks; n > 0 {
		c.w.Header().Set("X-Kvcluster-Events-Lost", strconv.Itoa(n))
	}
}
