package send

import "github.com/kvcluster/kvcluster/indexer"

// pending buffers all frames of the partitions that have never had an open replica. The slot's lock guards it.
type pending struct {
	parts set // those partitions; nil = none
	queue queue
	busy  bool // a resync is sending the queue
}

// queue buffers frames for a resync. The slot's lock guards it.
type queue struct {
	frames []bufferedFrame
	bytes  int64 // payload bytes plus bufferedFrameOverhead per frame
}

// bufferedFrame is a frame of partition p, encoded as a resync message.
type bufferedFrame struct {
	p       indexer.PartitionID
	payload []byte
}

// pendFrom starts buffering the frames of partition p as pending.
func (s *slot) pendFrom(p int) {
	if s.pend.parts == nil {
		s.pend.parts = newSet(64 * len(s.touched))
	}
	s.pend.parts.add(p)
}

// pendBlank moves the blank partitions from lost to the pending ones. They have had no frame, so nothing is missing.
func (s *slot) pendBlank(lost set) {
	if s.blank == nil || !lost.meets(s.blank) {
		return
	}
	for _, p := range lost.list() {
		if s.blank.has(int(p)) {
			s.pendFrom(int(p))
		}
	}
	lost.andNot(s.blank)
}

// dropPending discards the pending frames. The content of their partitions is then lost.
func (s *slot) dropPending() {
	s.f.release(&s.pend.queue)
	s.pend = pending{}
}

// settlePending discards the pending frames of parts, which a resync has delivered to a replica.
func (s *slot) settlePending(parts set) {
	s.pend.busy = false
	if s.pend.parts == nil {
		return
	}
	s.pend.parts.andNot(parts)
	rest := s.pend.queue.frames[:0]
	for _, e := range s.pend.queue.frames {
		if s.pend.parts.has(int(e.p)) {
			rest = append(rest, e)
			continue
		}
		s.f.uncharge(&s.pend.queue, e)
	}
	clear(s.pend.queue.frames[len(rest):])
	s.pend.queue.frames = rest
	if s.pend.parts.empty() {
		s.dropPending()
	}
}

// bufferedFrameOverhead is the memory charged for a buffered frame in addition to its payload, in bytes.
const bufferedFrameOverhead = 64

// enqueue appends a frame to q and reports whether the buffer limits still hold. If they do not, the caller
// must release q.
func (f *Fanout) enqueue(q *queue, e bufferedFrame) bool {
	n := int64(len(e.payload)) + bufferedFrameOverhead
	q.frames = append(q.frames, e)
	q.bytes += n
	return f.bufferedBytes.Add(n) <= f.cfg.HoldTotal && q.bytes <= f.cfg.HoldBytes
}

// uncharge subtracts a frame's size from the byte counts. It does not remove the frame from q.
func (f *Fanout) uncharge(q *queue, e bufferedFrame) {
	n := int64(len(e.payload)) + bufferedFrameOverhead
	q.bytes -= n
	f.bufferedBytes.Add(-n)
}

// release empties q and returns its bytes to the shared budget.
func (f *Fanout) release(q *queue) {
	for _, e := range q.frames {
		f.uncharge(q, e)
	}
	*q = queue{}
}
