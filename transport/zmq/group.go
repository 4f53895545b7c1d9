package zmq

import (
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Small batches from many sockets are read in groups: first all system calls, then all handlers.
// Alternating between the two would evict the code and data of each from the CPU caches.
const (
	groupSockets = 32
	// groupBytes ends a group. Its last read may add readSize.
	groupBytes = 64 << 10
)

// drainReady gives every ready socket its share, in order, until the time of the turn is over. A
// patient socket gets a read even then, so that it cannot starve.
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
	for range l.patient.len() {
		l.drainNext(&l.patient, until)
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

// fetch makes the first read of leading sockets, and returns their number, at least 1. They must be
// drained before the next call, which reuses their memory.
func (l *loop) fetch(sockets []*watched) (n int) {
	var subscriptions [groupSockets]*subscription
	var handlers [groupSockets]transport.Prefetcher
	used := 0
	for ; n < len(sockets) && used < groupBytes; n++ {
		c, ok := sockets[n].owner.(*conn)
		if !ok || c.closed || c.backlog.bytes > 0 || c.decoder.Assembling() {
			break
		}
		room := l.group[used : used+readSize]
		c.fetched, subscriptions[n] = room[:c.read(room)], c.subscription
		used += len(c.fetched)
	}
	for i, s := range subscriptions[:n] { // a loop of its own, so that these misses overlap too
		handlers[i] = s.prefetcher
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
