package link

import (
	"encoding/binary"
	"sync"
)

// blockBytes is the memory that frames are copied to at a time: enough for a prompt of 16,000 new
// blocks. Longer ones have memory of their own, which costs page faults each time.
const blockBytes = 256 << 10

// blocks is memory for the frames of all links of a hub. What is acknowledged soon goes round in
// few of them.
type blocks struct{ free sync.Pool }

func (b *blocks) get(n int) *block {
	if n > blockBytes {
		return &block{buf: make([]byte, 0, n)}
	}
	if free, ok := b.free.Get().(*block); ok {
		return free
	}
	return &block{buf: make([]byte, 0, blockBytes)}
}

func (b *blocks) put(o *block) {
	if cap(o.buf) == blockBytes {
		*o = block{buf: o.buf[:0]}
		b.free.Put(o)
	}
}

// frameQueue keeps frames until they are acknowledged, in the form in which they go over the
// wire.
//
//	block | length | payload | length | payload | ... | free |
type frameQueue struct {
	ring        []outFrame // of a size that is a power of two
	head, count int
	bytes       int64 // of payload, with overhead

	memory         *blocks
	oldest, newest *block // each has frames; newest has room, perhaps
}

type outFrame struct {
	wire []byte // length and payload, in a block
	size int    // of the payload
	at   clock  // when it was accepted
}

type block struct {
	buf    []byte
	frames int // that are in the queue
	next   *block
}

func (q *frameQueue) len() int           { return q.count }
func (q *frameQueue) at(i int) *outFrame { return &q.ring[(q.head+i)&(len(q.ring)-1)] }

func (q *frameQueue) push(payload []byte, at clock) {
	if q.count == len(q.ring) {
		ring := make([]outFrame, max(16, 2*len(q.ring)))
		for i := range q.count {
			ring[i] = *q.at(i)
		}
		q.ring, q.head = ring, 0
	}
	size := len(payload)
	b := q.room(numberSize(uint64(size)) + size)
	from := len(b.buf)
	b.buf = binary.AppendUvarint(b.buf, uint64(size))
	b.buf = append(b.buf, payload...)
	b.frames++
	q.count++
	*q.at(q.count - 1) = outFrame{b.buf[from:], size, at}
	q.bytes += int64(size) + retainedOverhead
}

// room returns the newest block, with room for so many bytes.
func (q *frameQueue) room(n int) *block {
	if b := q.newest; b != nil && cap(b.buf)-len(b.buf) >= n {
		return b
	}
	b := q.memory.get(n)
	if q.newest == nil {
		q.oldest = b
	} else {
		q.newest.next = b
	}
	q.newest = b
	return b
}

// pop takes the oldest frame out and returns the size of its payload.
func (q *frameQueue) pop() int {
	f := q.at(0)
	size := f.size
	*f = outFrame{}
	q.head = (q.head + 1) & (len(q.ring) - 1)
	q.count--
	q.bytes -= int64(size) + retainedOverhead
	b := q.oldest
	if b.frames--; b.frames == 0 {
		if q.oldest = b.next; q.oldest == nil {
			q.newest = nil
		}
		q.memory.put(b)
	}
	return size
}

func (q *frameQueue) clear() {
	for q.count > 0 {
		q.pop()
	}
	q.ring, q.head = nil, 0
}

// appendRuns appends the frames from i to j-1, those that lie side by side as one part.
func (q *frameQueue) appendRuns(parts [][]byte, i, j int) [][]byte {
	var run []byte
	for ; i < j; i++ {
		next := q.at(i).wire
		if n := len(run); n > 0 && n < cap(run) && &run[:n+1][n] == &next[0] {
			run = run[:n+len(next)]
			parts[len(parts)-1] = run
			continue
		}
		run = next
		parts = append(parts, run)
	}
	return parts
}
