package zmq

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
