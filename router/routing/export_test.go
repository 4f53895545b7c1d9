package routing

import (
	"context"
	"net/http"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// Next books the next attempt for a client that never leaves.
func (r *Route) Next() *Attempt {
	attempt, err := r.next(context.Background())
	if err != nil {
		panic(err)
	}
	return attempt
}

// StartInMemory runs a core in a synctest bubble, with an index that lists the workers and scores nothing.
func StartInMemory(t *testing.T, workers int, engines http.RoundTripper) *Core {
	s := &simulation{T: t, transport: engines}
	for range workers {
		s.addEngine(1)
	}
	s.start()
	return s.core
}

// bookOn books the request on one of the targets, without waiting for a probe.
func (r *Route) bookOn(targets []*scheduler.Target) *Attempt {
	return r.newAttempt(r.core.scheduler.BookSent(&r.request, targets))
}
