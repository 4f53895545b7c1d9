package gate

import (
	"context"
	"time"
)

// Ticket is the admission of one query, and belongs to its goroutine. The zero value holds nothing.
type Ticket struct {
	gate    *QueryGate
	timeout time.Duration // as stated
	class   *queue        // through which it entered
	queue   *queue        // class, or QueryGate.returning
	since   time.Time     // when it began to use its slot
	away    bool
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
		g.freeSlot(t.queue, held)
	}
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
	hasSlot := !g.isOpen() && g.returning.wait(ctx, &g.mu, g.cfg.MaxWait)
	if !hasSlot {
		g.takeSlot(g.returning)
	}
	g.away--
	*t = Ticket{gate: g, timeout: t.timeout, class: t.class, queue: g.returning, since: time.Now()}
	if ctx.Err() != nil {
		g.queues.clientLeft(t.timeout)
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
	var later time.Duration
	if t.queue == g.returning && !t.away {
		later = held
	}
	g.mu.Lock()
	learn(&t.class.laterCost, later)
	if t.away {
		learn(&g.returning.cost, 0)
		g.away--
		g.admitWaiters()
	} else {
		g.freeSlot(t.queue, held)
	}
	g.mu.Unlock()
	*t = Ticket{}
	g.active.Done()
}
