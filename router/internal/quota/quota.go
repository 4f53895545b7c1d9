// Package quota admits the temporary memory of requests, so that a node never pays for it with blocks.
package quota

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// Budget is router.MemoryBudget.
type Budget interface {
	Share() int64
	Add(bytes int64)
}

// aloneShares is how many shares a request may take while it is alone in its quota.
const aloneShares = 4

// The reasons for a refusal.
var (
	ErrBusy     = errors.New("other requests of this size use the memory for requests; try again, or raise the node's memory budget")
	ErrTooLarge = errors.New("the node has too little free memory for a request of this size; try another node, or raise its memory budget")
)

// Quota admits one kind of request to one share of a Budget, in the order of arrival. It is safe for concurrent use.
type Quota struct {
	Budget Budget // nil = no limit

	mu    sync.Mutex
	used  int64 // bytes
	queue []*waiter
}

type waiter struct {
	bytes    int64
	admitted chan struct{}
}

// Grant is admitted memory. The zero value has none, and ignores all calls.
type Grant struct {
	quota *Quota
	bytes int64
}

// Acquire waits at most timeout for memory.
func (q *Quota) Acquire(ctx context.Context, bytes int64, timeout time.Duration) (Grant, error) {
	if q.Budget == nil {
		return Grant{}, nil
	}
	w, err := q.enter(bytes)
	if err != nil {
		return Grant{}, err
	}
	if w != nil {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		select {
		case <-w.admitted:
		case <-ctx.Done():
			if q.abandon(w) {
				return Grant{}, ErrBusy
			}
		}
	}
	return Grant{q, bytes}, nil
}

// enter returns no waiter if the bytes are admitted at once.
func (q *Quota) enter(bytes int64) (*waiter, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case bytes/aloneShares > q.Budget.Share():
		return nil, ErrTooLarge
	case len(q.queue) == 0 && q.fitsLocked(bytes):
		q.addLocked(bytes)
		return nil, nil
	}
	w := &waiter{bytes: bytes, admitted: make(chan struct{})}
	q.queue = append(q.queue, w)
	return w, nil
}

// abandon returns false if the waiter has been admitted meanwhile.
func (q *Quota) abandon(w *waiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.queue, w)
	if i < 0 {
		return false
	}
	q.queue = slices.Delete(q.queue, i, i+1)
	q.admitLocked()
	return true
}

func (q *Quota) fitsLocked(bytes int64) bool { return q.used == 0 || q.used+bytes <= q.Budget.Share() }

func (q *Quota) addLocked(bytes int64) {
	q.used += bytes
	q.Budget.Add(bytes)
}

func (q *Quota) admitLocked() {
	for len(q.queue) > 0 && q.fitsLocked(q.queue[0].bytes) {
		q.addLocked(q.queue[0].bytes)
		close(q.queue[0].admitted)
		q.queue = q.queue[1:]
	}
}

// Bytes returns the size of the grant.
func (g *Grant) Bytes() int64 { return g.bytes }

// Resize replaces an estimate by the real size. It never waits: an excess delays later requests instead.
func (g *Grant) Resize(bytes int64) {
	q := g.quota
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.addLocked(bytes - g.bytes)
	g.bytes = bytes
	q.admitLocked()
}

// Release returns the memory, and leaves the zero Grant.
func (g *Grant) Release() {
	g.Resize(0)
	g.quota = nil
}
