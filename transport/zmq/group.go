package zmq

import (
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Small batches from many sockets are read in groups: first all system calls, then all handlers.
// Alternating between the two would evict the code and data of each from the CPU caches.
const (
	// groupSockets is the maximum number of sockets in a group.
	groupSockets = 32
	// groupBytes is the amount of input that ends a group. The last read may exceed it by readSize.
	groupBytes = 64 << 10
)

// drainReady drains each ready socket once, in order, until turnTime has passed. One low-priority socket
// gets a read even after that, so that replays cannot starve.
func (l *loop) drainReady() {
	until := time.Now().Add(turnTime)
	for left := l.ready.len(); left > 0; {
		n := l.fetch(l.ready.front(min(left, groupSockets)))
		for range n {
			l.drainNext(&l.ready, until)
		}
		l.served += n
		if left -= n; !time.Now().Before(until) {
			break
		}
	}
	for range l.lowPriority.len() {
		l.drainNext(&l.lowPriority, until)
		if !time.Now().Before(until) {
			break
		}
	}
}

// drainNext drains the first socket of q. If input remains, the socket goes to the end.
func (l *loop) drainNext(q *queue, until time.Time) {
	s := q.take()
	s.queued = false
	if !s.closed && s.owner.drain(until) {
		l.enqueue(s)
	}
}

// fetch makes the first read for a prefix of sockets and runs their handlers' prefetch stages. It returns
// the length of the prefix, or 1 if the first socket cannot be grouped. The caller must drain that many
// sockets before the next call, which reuses the buffer.
func (l *loop) fetch(sockets []*watched) (n int) {
	var subscriptions [groupSockets]*subscription
	var handlers [groupSockets]transport.SubscribeHandler
	used := 0
	for ; n < len(sockets) && used < groupBytes; n++ {
		c, ok := sockets[n].owner.(*conn)
		if !ok || c.closed || c.paused || c.backlog.bytes > 0 || c.decoder.Assembling() {
			break
		}
		space := l.group[used : used+readSize]
		if c.fetched = space[:c.read(space)]; len(c.fetched) > maxHeartbeatBytes {
			subscriptions[n] = c.subscription
		}
		used += len(c.fetched)
	}
	for i, s := range subscriptions[:n] { // a separate loop, so that these cache misses overlap too
		if s != nil {
			handlers[i] = s.SubscribeHandler
		}
	}
	for stage := range transport.PrefetchStages {
		for _, h := range handlers[:n] {
			if h != nil {
				h.Prefetch(stage)
			}
		}
	}
	return max(n, 1)
}

// queue is a FIFO queue of ready sockets that reuses its memory. It belongs to the loop goroutine.
type queue struct {
	sockets []*watched // sockets[first:] are queued
	first   int        // index of the oldest socket
}

func (q *queue) len() int { return len(q.sockets) - q.first }

func (q *queue) add(s *watched) {
	if len(q.sockets) == cap(q.sockets) && q.first > len(q.sockets)/2 {
		n := copy(q.sockets, q.sockets[q.first:])
		clear(q.sockets[n:])
		q.sockets, q.first = q.sockets[:n], 0
	}
	q.sockets = append(q.sockets, s)
}

// front returns the n sockets that have waited longest. The slice is valid until add.
func (q *queue) front(n int) []*watched { return q.sockets[q.first : q.first+n] }

// take returns the socket that has waited longest. There must be one.
func (q *queue) take() *watched {
	s := q.sockets[q.first]
	q.sockets[q.first] = nil
	if q.first++; q.first == len(q.sockets) {
		q.sockets, q.first = q.sockets[:0], 0
	}
	return s
}
