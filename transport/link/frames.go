package link

import (
	"encoding/binary"
	"sync"
)

// blockBytes is the size of a pooled memory block. It fits the frame of a prompt with 16,000 new blocks. A
// larger frame gets its own allocation, which costs page faults each time.
const blockBytes = 256 << 10

// blocks is the pool of frame memory for all links of a hub. It is safe for concurrent use.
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

// frameQueue retains frames in wire format until they are acknowledged. The peer's out lock guards it.
//
//	block | length | payload | length | payload | ... | free |
type frameQueue struct {
	ring        []outFrame // ring buffer whose length is a power of two
	head, count int        // index of the oldest frame; number of frames
	bytes       int64      // payload bytes plus retainedOverhead per frame

	memory         *blocks
	oldest, newest *block // ends of a list of nonempty blocks; frames are appended to newest
}

type outFrame struct {
	wire []byte // length prefix and payload, inside a block
	size int    // payload bytes
	at   clock  // when the frame was accepted
}

type block struct {
	buf    []byte
	frames int // queued frames that lie in buf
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
	b := q.blockFor(numberSize(uint64(size)) + size)
	from := len(b.buf)
	b.buf = binary.AppendUvarint(b.buf, uint64(size))
	b.buf = append(b.buf, payload...)
	b.frames++
	q.count++
	*q.at(q.count - 1) = outFrame{b.buf[from:], size, at}
	q.bytes += int64(size) + retainedOverhead
}

// blockFor returns the newest block, after adding a new one if fewer than n bytes are free.
func (q *frameQueue) blockFor(n int) *block {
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

// pop removes the oldest frame and returns the size of its payload.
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

// appendRuns appends frames i to j-1 to parts. Frames that are adjacent in memory become one part.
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
