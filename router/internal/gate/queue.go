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

	cost           time.Duration // moving mean of the time for which a query holds its slot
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
			return q
		}
	}
	q := &queue{timeout: timeout, sizeClass: sizeClass}
	s.all = append(s.all, q)
	return q
}

// next returns an empty queue if no query waits.
func (s *queues) next() *queue {
	next := s.all[0]
	for _, q := range s.all {
		if q.Len() > 0 && (next.Len() == 0 || q.due < next.due) {
			next = q
		}
	}
	return next
}

func (s *queues) serve(q *queue) {
	s.clock = max(s.clock, q.due) // an idle queue saves up no share
	q.due = s.clock + q.cost
	q.dequeued++
	w := q.Remove(q.Front()).(*waiter)
	w.hasSlot = true
	w.prepaid = q.cost
	close(w.admitted)
}

// accepts takes any burst. Once the queue has stood for longer than a query should wait, it refuses one that
// would wait longer than that. The rest of a client's timeout is for the network and the reads at other nodes.
func (q *queue) accepts(timeout, maxWait time.Duration, slots int) (_ time.Duration, ok bool) {
	now := time.Now()
	usualWait := maxWait
	if timeout > 0 {
		usualWait = min(q.timeout/3, maxWait)
		maxWait = min(timeout/2, maxWait)
	} else if now.Before(q.impatientUntil) {
		usualWait = min(RouterTimeout/3, maxWait)
		maxWait = min(RouterTimeout/2, maxWait)
	}
	// After a stall of the process, even a short queue has stood for long.
	stands := q.Len() > slots && now.Sub(q.standsSince) > usualWait
	return maxWait, !stands || q.expectedWait(now) <= usualWait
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

// learn counts a query that was stalled as no longer than a pause.
func (q *queue) learn(held time.Duration) {
	const samples = 16
	q.cost += (min(held, maxPause) - q.cost) / samples
}

type waiter struct {
	arrived  time.Time
	dequeued uint64 // queue.dequeued at its arrival
	admitted chan struct{}
	hasSlot  bool
	prepaid  time.Duration
}

// wait releases mu meanwhile.
func (q *queue) wait(ctx context.Context, mu *sync.Mutex, maxWait time.Duration) (prepaid time.Duration, hasSlot bool) {
	w := &waiter{arrived: time.Now(), dequeued: q.dequeued, admitted: make(chan struct{})}
	if q.Len() == 0 {
		q.standsSince = w.arrived
	}
	place := q.PushBack(w)
	mu.Unlock()
	timer := time.NewTimer(maxWait)
	defer timer.Stop()
	select {
	case <-w.admitted:
	case <-ctx.Done():
	case <-timer.C:
	}
	mu.Lock()
	q.Remove(place) // unless serve has done so
	return w.prepaid, w.hasSlot
}
