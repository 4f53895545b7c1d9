package gate

import (
	"container/list"
	"context"
	"math/bits"
	"sync"
	"time"
)

const (
	// Size classes begin at twice sizeUnit, and grow by a factor of four.
	sizeUnit = 4 << 10
	// A client that states no timeout may be a batch job that gladly waits. RouterTimeout applies to such clients only
	// for a time that their departures have earned, so a refusal never renews it. A few departures earn nothing.
	impatiencePerDeparture = 50 * time.Millisecond
	ignoredDepartures      = 4
	maxImpatience          = 10 * time.Second
)

// queues keeps queries of different timeouts and sizes apart, and gives each queue an equal share of the time in slots.
// In one queue, patient clients would fill every place that hurried ones may take, and long queries most of the time.
type queues struct {
	all   []*queue
	clock time.Duration // the queue.due of the latest admission
}

// queue is first in, first out.
type queue struct {
	list.List               // of *waiter
	timeout   time.Duration // of its most hurried clients; 0 = they state none
	sizeClass int

	cost           time.Duration // moving mean of a query's time in slots
	due            time.Duration // the sum of the costs so far; the lowest is served next
	standsSince    time.Time     // when it was last empty
	dequeued       uint64        // the waiters that have got a slot
	impatientUntil time.Time
}

// of returns a query's queue. Timeouts are rounded down to RouterTimeout times a power of two.
func (s *queues) of(timeout time.Duration, size int) *queue {
	if timeout > 0 {
		const shortest = RouterTimeout / 64
		timeout = shortest << bits.Len64(uint64(timeout/shortest/2))
	}
	sizeClass := bits.Len(uint(size/sizeUnit)) / 2
	for _, q := range s.all {
		if q.timeout == timeout && q.sizeClass == sizeClass {
			q.due = max(q.due, s.clock) // an idle queue saves up no share
			return q
		}
	}
	q := &queue{timeout: timeout, sizeClass: sizeClass, due: s.clock}
	s.all = append(s.all, q)
	return q
}

// next returns nil if no query waits.
func (s *queues) next() (next *queue) {
	for _, q := range s.all {
		if q.Len() > 0 && (next == nil || q.due < next.due) {
			next = q
		}
	}
	return next
}

func (s *queues) serve(q *queue) {
	s.clock = q.due
	q.due += q.cost
	q.dequeued++
	admitFirst(&q.List).prepaid = q.cost
}

// join takes any burst. Once the queue has stood for longer than a query should wait, it returns nil for one that
// would wait longer than that. The rest of a client's timeout is for the network and the reads at other nodes.
func (q *queue) join(timeout, maxWait time.Duration, slots int) *waiter {
	now := time.Now()
	usualWait := maxWait
	if timeout > 0 {
		usualWait = min(q.timeout/3, maxWait)
		maxWait = min(timeout/2, maxWait)
	} else if now.Before(q.impatientUntil) {
		usualWait = min(RouterTimeout/3, maxWait)
		maxWait = min(RouterTimeout/2, maxWait)
	}
	if q.Len() == 0 {
		q.standsSince = now
	}
	// After a stall of the process, even a short queue has stood for long.
	stands := q.Len() > slots && now.Sub(q.standsSince) > usualWait
	if stands && q.expectedWait(now) > usualWait {
		return nil
	}
	w := &waiter{maxWait: maxWait, arrived: now, dequeued: q.dequeued, admitted: make(chan struct{})}
	w.element = q.PushBack(w)
	return w
}

// expectedWait assumes that queries get slots at the same rate as while the first one has waited.
func (q *queue) expectedWait(now time.Time) time.Duration {
	first := q.Front().Value.(*waiter)
	return now.Sub(first.arrived) / time.Duration(q.dequeued-first.dequeued+1) * time.Duration(q.Len()+1)
}

func (q *queue) clientLeft() {
	now := time.Now()
	left := max(q.impatientUntil.Sub(now), -ignoredDepartures*impatiencePerDeparture)
	q.impatientUntil = now.Add(min(left+impatiencePerDeparture, maxImpatience))
}

// waiter is a query that waits for a slot.
type waiter struct {
	maxWait  time.Duration
	arrived  time.Time
	dequeued uint64        // queue.dequeued at its arrival
	element  *list.Element // nil once it is admitted
	prepaid  time.Duration
	admitted chan struct{}
}

// wait releases mu meanwhile, and then takes the waiter out of its list.
func (w *waiter) wait(ctx context.Context, mu *sync.Mutex, in *list.List) (hasSlot bool) {
	mu.Unlock()
	timer := time.NewTimer(w.maxWait)
	select {
	case <-w.admitted:
	case <-ctx.Done():
	case <-timer.C:
	}
	timer.Stop()
	mu.Lock()
	if w.element != nil {
		in.Remove(w.element)
	}
	return w.element == nil
}

func admitFirst(waiters *list.List) *waiter {
	w := waiters.Remove(waiters.Front()).(*waiter)
	w.element = nil
	close(w.admitted)
	return w
}
