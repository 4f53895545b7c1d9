package receive

import (
	"maps"
	"sync"
	"unsafe"

	"github.com/kvcluster/kvcluster/transport/link"
)

// OnSession, OnFrame, OnSilence and OnResume implement the incoming half of link.Handler.
// None of them blocks.

// OnSession begins a session. The replicas of the peer's previous session become unreadable immediately,
// although frames already received from it may still be applied.
func (o *Owner) OnSession(s link.Session) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.ended {
		return
	}
	previous := o.mu.peers[s.Peer]
	if previous != nil {
		o.endSession(previous)
	}
	w := newWorker(o, o.addCarrier(s), previous)
	o.mu.peers[s.Peer] = w
	o.mu.workers = append(o.mu.workers, w)
	o.mu.unstarted = append(o.mu.unstarted, w)
	routes := maps.Clone(*o.routes.Load())
	routes[s.Number] = w
	o.routes.Store(&routes)
	o.log.Debug("session begins", "session", s)
	o.signal()
}

// endSession makes a session's replicas unreadable, stops its worker and drops its dumps. The caller holds mu.
func (o *Owner) endSession(w *sessionWorker) {
	w.carrier.superseded.Store(true)
	close(w.ended)
	routes := maps.Clone(*o.routes.Load())
	delete(routes, w.carrier.session.Number)
	o.routes.Store(&routes)
	o.dumps.forget(w.carrier.session)
}

// Forget ends the session of a peer that has left the cluster, and closes the replicas that it carried.
func (o *Owner) Forget(peer string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if w := o.mu.peers[peer]; w != nil {
		delete(o.mu.peers, peer)
		o.endSession(w)
		o.log.Info("session ends: the peer is gone", "session", w.carrier.session)
	}
}

// route returns the worker of a session, or nil if the session has ended.
func (o *Owner) route(s link.Session) *sessionWorker {
	if w := (*o.routes.Load())[s.Number]; w != nil && w.carrier.session == s {
		return w
	}
	return nil
}

// OnFrame queues a copy of the session's next payload, whose number is n.
func (o *Owner) OnFrame(s link.Session, n uint64, payload []byte) {
	if w := o.route(s); w != nil {
		w.queue.push(n, payload)
		o.count.bytes.Add(uint64(len(payload)))
		w.signal()
	}
}

// OnSilence makes the session's replicas unreadable.
func (o *Owner) OnSilence(s link.Session) {
	if w := o.route(s); w != nil {
		w.carrier.silences.Add(1)
		o.log.Debug("session is silent", "session", s) // the link has warned
	}
}

// OnResume makes the session's replicas readable again, once all payloads received so far are applied.
func (o *Owner) OnResume(s link.Session) {
	w := o.route(s)
	if w == nil {
		return
	}
	silence := w.carrier.silences.Load()
	w.queue.mark(silence)
	o.log.Debug("session is heard again", "session", s)
	w.signal()
}

// queue holds the payloads that a session has received and its worker has not yet taken. The link's window
// bounds it, because nothing in it is acknowledged. It has two kinds of item, in 8-byte words:
//
//	payload   payload number | length in bytes | payload, padded to whole words
//	mark      number of the silence that ends here | isMark
type queue struct {
	mu struct {
		sync.Mutex
		words []uint64 // encoded items, oldest first; guarded by mu
	}
}

const (
	isMark = 1 << 63
	// keepWords is the largest buffer capacity, in words, that is reused even if it was mostly empty.
	keepWords = 128 << 10
)

func (q *queue) push(n uint64, payload []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	at, size := len(q.mu.words), (len(payload)+7)/8
	need := at + 2 + size
	if need > cap(q.mu.words) {
		next := make([]uint64, at, max(2*cap(q.mu.words), need, 1024))
		copy(next, q.mu.words)
		q.mu.words = next
	}
	q.mu.words = q.mu.words[:need]
	q.mu.words[at], q.mu.words[at+1] = n, uint64(len(payload))
	if size > 0 {
		q.mu.words[need-1] = 0
		copy(payloadOf(q.mu.words[at+2:]), payload)
	}
}

// mark appends the end of a silence.
func (q *queue) mark(silence uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.words = append(q.mu.words, silence, isMark)
}

// take removes and returns all items. last is the result of the previous call, whose memory is reused.
func (q *queue) take(last []uint64) []uint64 {
	if cap(last) > keepWords && len(last) < cap(last)/4 {
		last = nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	items := q.mu.words
	q.mu.words = last[:0]
	return items
}

// nextItem splits off the first item. payload is nil for a mark.
func nextItem(items []uint64) (n uint64, payload []byte, mark bool, rest []uint64) {
	n, size := items[0], items[1]
	if size == isMark {
		return n, nil, true, items[2:]
	}
	words := 2 + (int(size)+7)/8
	return n, payloadOf(items[2:])[:size], false, items[words:]
}

// payloadOf reinterprets words as bytes, without copying.
func payloadOf(w []uint64) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(w))), len(w)*8)
}
