package api

import "slices"

const (
	// TimeoutHeader tells a node how many milliseconds the client waits for the response to a query. The node
	// queues the query for at most half of that.
	TimeoutHeader = "X-Kvcluster-Timeout-Ms"
	// OverloadedHeader marks the response to a query that a node has refused because it gets too many. The
	// client should go on without scores, because a retry adds to the load.
	OverloadedHeader = "X-Kvcluster-Overloaded"
	// ExhaustedHeader marks the 503 for a registration that does not fit. The cluster is available for other calls.
	ExhaustedHeader = "X-Kvcluster-Exhausted"
)

// refusesQueries ignores the few refusals that a short stall causes.
func (l *NodeLoad) refusesQueries() bool { return l != nil && 100*l.RefusedQueries > l.Queries }

// refusals adds one problem for each node that refuses queries. Queries give way to events, so they are
// the cause only if the node keeps up with its events.
func (d *diagnosis) refusals(members []Member, backlogs []Backlog) {
	remedy := "spread the queries over all nodes, or give it more CPU"
	if moreNodesHelp(members, func(m Member) bool { return m.Load.refusesQueries() || m.Load.nearlyFull() }) {
		remedy = "give it more CPU, or add nodes"
	}
	for _, m := range members {
		if !m.Load.refusesQueries() {
			continue
		}
		cause := "gets too many queries for its CPU"
		if slices.ContainsFunc(backlogs, func(b Backlog) bool { return b.Node == m.Name && b.Cause == "cpu" }) {
			cause = "needs its CPU for events"
		}
		d.addForNode("queries_refused", Warning, "%s %s: it serves %.0f queries a second and refuses %.0f, so requests are routed without scores; %s",
			m.Name, cause, m.Load.Queries, m.Load.RefusedQueries, remedy)
	}
}
