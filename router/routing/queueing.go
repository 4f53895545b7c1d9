package routing

import (
	"errors"
	"net/http"

	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

var errTooLate = request.NewError(http.StatusTooManyRequests, "deadline_unreachable",
	"the engines are full, and the request cannot meet its deadline; retry later, or allow a longer wait")

// bookingError returns the client's error for an error of scheduler.Scheduler.Book.
func bookingError(err error, priority queue.Priority) *request.Error {
	refusal, refused := errors.AsType[*queue.Refusal](err)
	if !refused {
		return request.ErrCanceled
	}
	e := *errTooLate
	e.RetryAfter = refusal.RetryAfter
	e.Expected = priority < queue.Normal
	return &e
}

// acceptJoiningRanks lets a waiting request use the ranks that join the fleet meanwhile, as when an autoscaler reacts
// to the queue. The argument adapter is the name of the request's adapter, or "".
func (r *Route) acceptJoiningRanks(req Request, adapter string) {
	eligible := req.Eligible
	r.request.Accepts = func(t *scheduler.Target) bool {
		address := t.Engine.Address()
		allowed := eligible == nil || address != nil && eligible(*address)
		return allowed && r.untried(t) && (adapter == "" || t.Engine.Lists(adapter))
	}
}
