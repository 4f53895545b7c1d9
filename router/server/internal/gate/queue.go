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
	impatiencePerDeparture = RouterTimeout
	ignoredDepartures      = 4
	maxImpatience          = 10 * time.Second
)

// queues keeps queries of different timeouts and sizes apart. Each class of timeout gets an equal share of the time in
// slots, and its sizes divide that. In one queue, patient clients would fill every place that hurried ones may take.
type queues struct {
	all            []*queue
	clock          time.Duration // the queue.due of the latest admission
	impatientUntil time.Time
}

// queue is first in, first out.
type queue struct {
	list.List               // of *waiter
	timeout   time.Duration // rounded down; 0 = its clients state none
	sizeClass int

	cost        time.Duration // moving mean of the time for which a query holds its slot
	laterCost   time.Duration // the same after Ticket.Return
	due         time.Duration // the sum of the costs so far; the lowest is served next
	dequeued    uint64        // the waiters that have got a slot
	standsSince time.Time     // when it was last empty
	shortest    time.Duration // the lowest timeout since then, whose clients must find a place too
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

// next returns nil if no query waits.
func (s *queues) next() (next *queue) {
	for _, q := range s.all {
		if q.Len() > 0 && (next == nil || q.due < next.due) {
			next = q
		}
	}
	return next
}

// charge counts both parts of a queue's first waiter against its share.
func (s *queues) charge(q *queue) {
	s.clock = max(s.clock, q.due) // an idle queue saves up no share
	q.due = s.clock
	for _, other := range s.all {
		if other.timeout == q.timeout && other.Len() > 0 {
			q.due += q.cost + q.laterCost
		}
	}
}

func (q *queue) wakeFirst() {
	q.dequeued++
	w := q.Remove(q.Front()).(*waiter)
	w.hasSlot = true
	close(w.admitted)
}

// advance is what a query pays of the turn before it runs. Short ones pay afterwards, so even the shortest turn fills all slots.
func (q *queue) advance() time.Duration { return max(0, q.cost-maxTurn/SlotsPerCore) }

// accepts takes any burst. Once the queue has stood for longer than a query should wait, it refuses one that
// would wait longer than that. The rest of a client's timeout is for the network and the reads at other nodes.
func (q *queue) accepts(timeout, maxWait time.Duration, slots int) bool {
	now := time.Now()
	if q.Len() == 0 || q.timeout == 0 || timeout < q.shortest { // an assumed timeout must not last
		q.shortest = timeout
	}
	usualWait := min(q.shortest/3, maxWait)
	// After a stall of the process, even a short queue has stood for long.
	stands := q.Len() > slots && now.Sub(q.standsSince) > usualWait
	return !stands || q.expectedWait(now) <= usualWait
}

// expectedWait assumes that queries get slots at the same rate as while the first one has waited.
func (q *queue) expectedWait(now time.Time) time.Duration {
	first := q.Front().Value.(*waiter)
	return now.Sub(first.arrived) / time.Duration(q.dequeued-first.dequeued+1) * time.Duration(q.Len()+1)
}

func (s *queues) clientLeft(timeout time.Duration) {
	if timeout == 0 {
		now := time.Now()
		left := max(s.impatientUntil.Sub(now), -ignoredDepartures*impatiencePerDeparture)
		s.impatientUntil = now.Add(min(left+impatiencePerDeparture, maxImpatience))
	}
}

// learn updates a moving mean. It bounds the sample, because the query may have been stalled.
func learn(mean *time.Duration, held time.Duration) {
	const samples = 16
	*mean += (min(held, maxPause+4*(*mean)) - *mean) / samples
}

type waiter struct {
	arrived  time.Time
	dequeued uint64 // queue.dequeued at its arrival
	admitted chan struct{}
	hasSlot  bool
}

// wait releases mu meanwhile.
func (q *queue) wait(ctx context.Context, mu *sync.Mutex, maxWait time.Duration) (hasSlot bool) {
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
	q.Remove(place) // unless wakeFirst has done so
	return w.hasSlot
}
