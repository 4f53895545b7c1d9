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
	// Scope tells which workers the late streams belong to; nil = any.
	Scope BacklogScope
}

// BacklogScope narrows a Backlog of streams.
type BacklogScope interface {
	// Delays reports whether the backlog can include events of one of the workers.
	Delays(instances []string) bool
}

// replicaReader is a Searcher that knows whose replicas its request has used.
type replicaReader interface {
	ReadFrom(node string) bool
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
// before the response. A backlog of a candidate marks the response whichever ranks it credits, because the unapplied
// events include stores.
func (c *call) begin(s *searcher, group uint32, l *limits) {
	for _, b := range c.router.backlogs() {
		spared := l.restricted && !b.Replicas && b.Scope != nil && !b.Scope.Delays(l.candidates)
		if (b.Streams == 0 || b.Group == group) && !spared {
			s.behind.backlogs = append(s.behind.backlogs, b.Backlog)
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
