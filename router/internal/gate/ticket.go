package gate

import (
	"context"
	"time"
)

// Ticket is the admission of one query, and belongs to its goroutine. The zero value holds nothing.
type Ticket struct {
	gate           *Gate
	queue          *queue        // nil if it has not waited
	since          time.Time     // when it began to use its slot
	used, prepaid  time.Duration // in slots before since; of that, what the turn was charged on admission
	away, returned bool
}

// Held reports whether the query is admitted.
func (t *Ticket) Held() bool { return t.gate != nil }

// StepAway frees the slot of a query that is about to wait for other nodes.
func (t *Ticket) StepAway() {
	if !t.Held() || t.away {
		return
	}
	g := t.gate
	held := time.Since(t.since)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.away < MaxAway {
		g.away++
		t.away = true
		t.freeSlot(held)
	}
}

func (t *Ticket) freeSlot(held time.Duration) {
	t.used += held
	t.gate.freeSlot(min(held, max(0, t.used-t.prepaid)))
}

// Return takes a slot again. The responses of other nodes arrive in bursts, so any long work
// after them must wait for a turn too. It fails only if the client has left.
func (t *Ticket) Return(ctx context.Context) error {
	if !t.away {
		return nil
	}
	g := t.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	hasSlot := false
	if !g.isOpen() {
		w := &waiter{maxWait: g.cfg.MaxWait, admitted: make(chan struct{})}
		w.element = g.returning.PushBack(w)
		hasSlot = w.wait(ctx, &g.mu, &g.returning)
	}
	if !hasSlot {
		g.running++
	}
	g.away--
	t.away = false
	t.returned = true
	t.since = time.Now()
	if ctx.Err() != nil {
		return ErrCanceled
	}
	return nil
}

// Leave ends the query. It is idempotent.
func (t *Ticket) Leave() {
	if !t.Held() {
		return
	}
	g := t.gate
	held := time.Since(t.since)
	g.mu.Lock()
	const samples = 32 // of the moving means
	switch {
	case t.away:
		g.afterReturn -= g.afterReturn / samples
		g.away--
		g.admitWaiters()
	case t.returned:
		g.afterReturn += (held - g.afterReturn) / samples
		fallthrough
	default:
		t.freeSlot(held)
	}
	if t.queue != nil { // a query that was stalled counts as no longer than a pause
		t.queue.cost += (min(t.used, maxPause) - t.queue.cost) / (samples / 4)
	}
	g.mu.Unlock()
	*t = Ticket{}
	g.active.Done()
}
