package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"
)

// ErrOverloaded means that the nodes get too many queries. It wraps ErrRefused. The client does not repeat such a
// query, and the caller should go on without scores.
var ErrOverloaded = fmt.Errorf("%w: too many queries", ErrRefused)

var errWithheld = &Error{
	Status: http.StatusServiceUnavailable,
	Text:   "too many queries at the same time; this one was not sent, because the index has just failed to serve others",
	kind:   ErrOverloaded,
}

const (
	// successesPerFailure is how many successful queries pay for one that was sent in vain.
	successesPerFailure = 10
	// maxFailedRetries is how many retries may fail in a row. One more is allowed each second.
	maxFailedRetries = 10
	// windowFor is how long a node's refusal limits the queries in flight to it, and minWindow the lowest limit.
	windowFor = time.Second
	minWindow = 8
	// maxWindowFor bounds a prolonged limit. In this time, the successes of a full node refill a queue of 250 ms, so
	// it refuses again.
	maxWindowFor = 3 * time.Second
	// minGrowth is the factor by which a limit must grow within windowFor to be prolonged. It takes two round trips.
	minGrowth = 1 + 2.0/successesPerFailure
)

// retryBudget keeps a client from multiplying the load of nodes that are all slow. Only a retry that fails costs
// anything, so all queries of one failed node can move to the others. The zero value is full.
type retryBudget struct {
	mu     sync.Mutex
	debt   float64   // in retries
	repaid time.Time // when the passing time last lowered the debt
}

// allows reports whether a query may be sent again after an error.
func (b *retryBudget) allows(err error) bool {
	if !addedLoad(err) {
		return true
	}
	if errors.Is(err, ErrOverloaded) {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.debt = max(0, b.debt-now.Sub(b.repaid).Seconds())
	b.repaid = now
	return b.debt+1 <= maxFailedRetries
}

// record takes the result of each attempt. previous is the error of the query's previous attempt, or nil.
func (b *retryBudget) record(previous, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err == nil {
		b.debt = max(0, b.debt-1.0/successesPerFailure)
	} else if addedLoad(previous) && addedLoad(err) {
		b.debt = min(b.debt+1, maxIdle) // retries that were in flight together may all fail
	}
}

// addedLoad reports whether a node may have worked on a failed attempt. A dead one has not.
func addedLoad(err error) bool {
	if status, ok := errors.AsType[*Error](err); ok {
		return status != errWithheld && status.Status >= http.StatusInternalServerError
	}
	return timedOut(err)
}

func timedOut(err error) bool {
	return errors.Is(err, errSilent) || errors.Is(err, context.DeadlineExceeded)
}

// window limits the queries in flight to a node that refuses some, because a refusal costs it CPU too. Like TCP's, it
// shrinks with each refusal and grows with each success. A series of timeouts counts as a refusal, because a node may
// be too slow even for those. The zero value sets no limit.
type window struct {
	mu        sync.Mutex
	inFlight  int
	limit     float64
	until     time.Time // when the limit ends
	timeouts  int       // in a row
	shrunkTo  float64   // the limit at shrunkAt
	shrunkAt  time.Time
	refusedAt time.Time
}

// enter reports whether a query may be sent. If so, the caller must call leave.
func (w *window) enter() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fullLocked(time.Now()) {
		return false
	}
	w.inFlight++
	return true
}

func (w *window) leave(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.inFlight--
	switch {
	case err == nil:
		w.timeouts = 0
		w.limit += 1.0 / successesPerFailure
	case errors.Is(err, ErrOverloaded):
		w.refusedAt = time.Now()
		w.shrink()
	case timedOut(err):
		w.timeouts++
		if w.timeouts >= minWindow {
			w.shrink()
		}
	}
}

func (w *window) shrink() {
	w.limit = float64(max(w.inFlight, minWindow))
	w.shrunkTo = w.limit
	w.shrunkAt = time.Now()
	w.until = w.shrunkAt.Add(windowFor)
}

func (w *window) full(now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.fullLocked(now)
}

// fullLocked prolongs a limit that withholds queries beyond the idle connections. If it ended, all the excess
// would open new ones at once. A limit that grows slowly must end, because it would starve a node that has recovered.
func (w *window) fullLocked(now time.Time) bool {
	full := w.inFlight >= int(w.limit) && now.Before(w.until)
	if full && w.inFlight >= maxIdle && w.limit >= minGrowth*w.shrunkTo {
		w.until = w.shrunkAt.Add(min(now.Sub(w.shrunkAt)+windowFor, maxWindowFor))
	}
	return full
}

// refusing reports whether the node has recently refused a query.
func (w *window) refusing() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.refusedAt) < windowFor
}
