package raftlog

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// pendingFutures tracks the Raft futures that have not resolved.
//
// On shutdown, the library abandons requests that it has not dequeued and commands that the state machine has
// not applied, so their futures would block forever. A closing server therefore refuses new requests and
// waits for the pending ones first.
type pendingFutures struct {
	inFlight sync.WaitGroup // one count per future; incremented only under mu
	mu       struct {
		sync.Mutex
		closed bool // new requests are refused
	}
}

// begin reports whether a request may be submitted. If so, the caller must call inFlight.Done.
func (q *pendingFutures) begin() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.mu.closed {
		q.inFlight.Add(1)
	}
	return !q.mu.closed
}

// close refuses new requests and waits until the pending ones have resolved, or for timeout. Futures normally
// resolve within a leader lease; the timeout covers a stalled disk.
func (q *pendingFutures) close(timeout time.Duration) {
	q.mu.Lock()
	q.mu.closed = true
	q.mu.Unlock()
	resolved := make(chan struct{})
	go func() {
		q.inFlight.Wait()
		close(resolved)
	}()
	select {
	case <-resolved:
	case <-time.After(timeout):
	}
}

// await calls submit and waits for its future, or returns ctx's error. Callers must not wait on Raft directly,
// because both steps can block: submitting until Raft accepts the request, and the future of a command until
// the state machine has applied it.
func await[F raft.Future](ctx context.Context, q *pendingFutures, submit func() F) (F, error) {
	var none F
	if !q.begin() {
		return none, raft.ErrRaftShutdown
	}
	type outcome struct {
		f   F
		err error
	}
	done := make(chan outcome, 1)
	go func() {
		defer q.inFlight.Done()
		f := submit()
		done <- outcome{f, f.Error()}
	}()
	select {
	case a := <-done:
		return a.f, a.err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}
