package router

import (
	"fmt"

	"github.com/kvcluster/kvcluster/router/api"
)

// Backlog reports that a node has not applied engine events within the staleness bound.
type Backlog struct {
	api.Backlog
	// Group is the index group of the streams. It is valid only if Streams is not 0.
	Group uint32
}

// Backlogs is a Cluster that knows which of its nodes are behind.
type Backlogs interface {
	// AppendBacklogs is called for every query, so it must be cheap while there are none.
	AppendBacklogs(dst []Backlog) []Backlog
}

func (r *Router) backlogs() []Backlog {
	if c, ok := r.cluster.(Backlogs); ok {
		return c.AppendBacklogs(nil)
	}
	return nil
}

// begin starts a request of s on an index group. It records backlogs before the read, because they may end
// before the response. A backlog marks the response whichever ranks it credits, because the unapplied events
// include stores.
func (c *call) begin(s *searcher, group uint32) {
	for _, b := range c.router.backlogs() {
		if (b.Streams == 0 || b.Group == group) && len(s.behind.backlogs) < maxBehind {
			s.behind.backlogs = append(s.behind.backlogs, describeBacklog(b.Backlog))
		}
	}
	if losses, ok := c.router.cluster.(Losses); ok {
		s.behind.lost = losses.EventsLost(group)
	}
	s.Begin(c.r.Context())
}

func describeBacklog(b api.Backlog) string {
	who := "any instance"
	switch {
	case b.Streams == 1:
		who = "instance " + b.Instance
	case b.Streams > 1:
		who = fmt.Sprintf("instance %s and %d more streams", b.Instance, b.Streams-1)
	}
	what := api.IngestBehind
	if b.Replicas {
		what = api.ReplicaBehind
	}
	return fmt.Sprintf("%s: %s (%s, by up to %v)", who, what, b.Node, b.Age())
}

// describeBacklogs returns the backlogs for /status.
func (r *Router) describeBacklogs() (out []api.Backlog) {
	for _, b := range r.backlogs() {
		out = append(out, b.Backlog)
	}
	return out
}

var descBehindSeconds = desc("kvcluster_behind_seconds", "Upper bound for the age of the oldest event that this node has not applied; 0 while it keeps up.")

func (r *Router) collectBacklogs(e emitter, node string) {
	age := 0.0
	for _, b := range r.backlogs() {
		if b.Node == node {
			age = max(age, b.Age().Seconds())
		}
	}
	e.gauge(descBehindSeconds, age)
}
