package ingest

import (
	"slices"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/wire"
)

// bufferedBatch is an undecoded batch in a backlog.
type bufferedBatch struct {
	wire.Batch
	back      bool // Seq is not above that of the previous batch on the same connection
	afterDrop bool // the backlog overflowed and dropped the batches before this one
}

const batchOverhead = 64 // estimated bytes per batch besides its payload

func (r bufferedBatch) size() int64 { return int64(len(r.Payload)) + batchOverhead }

// budget is the memory limit, in bytes, that all backlogs of a loop share. Only the loop goroutine uses it.
type budget struct{ used, max int64 }

// backlog is a bounded FIFO queue of batches. If a new batch does not fit, the backlog drops all queued
// batches and restarts with the new one. It therefore always holds the most recent batches, and every dropped
// batch is older than those. Only the loop goroutine uses it.
type backlog struct {
	shared   *budget         // the loop's limit, which applies in addition to the two below
	maxItems int             // Config.BufferBatches
	maxBytes int64           // Config.BufferBytes
	items    []bufferedBatch // items[head:] is the queue, oldest first
	head     int             // index of the oldest batch
	bytes    int64           // total size of the queued batches
	// If push drops the new batch too, the queue is empty and these keep that batch's flags for the next one.
	back, afterDrop bool
}

func (b *backlog) len() int              { return len(b.items) - b.head }
func (b *backlog) front() *bufferedBatch { return &b.items[b.head] }

// push appends a batch and takes ownership of its payload. It returns the number of batches dropped on
// overflow. That number includes r if r does not fit even into the emptied backlog.
func (b *backlog) push(r bufferedBatch) (dropped int) {
	r.back, r.afterDrop = r.back || b.back, r.afterDrop || b.afterDrop
	b.back, b.afterDrop = false, false
	if b.len() >= b.maxItems || b.bytes+r.size() > b.maxBytes || b.shared.used+r.size() > b.shared.max {
		for i := b.head; i < len(b.items); i++ {
			r.back = r.back || b.items[i].back // keep the evidence of an engine restart
		}
		dropped, r.afterDrop = b.clear(), true
		if r.size() > b.maxBytes || b.shared.used+r.size() > b.shared.max {
			b.back, b.afterDrop = r.back, true
			return dropped + 1
		}
	}
	if b.head > 64 && 2*b.head > len(b.items) {
		n := copy(b.items, b.items[b.head:])
		clear(b.items[n:])
		b.items, b.head = b.items[:n], 0
	}
	b.items = append(b.items, r)
	b.bytes += r.size()
	b.shared.used += r.size()
	return dropped
}

// pop removes and returns the oldest batch.
func (b *backlog) pop() bufferedBatch {
	r := b.items[b.head]
	b.items[b.head] = bufferedBatch{}
	b.head++
	b.bytes -= r.size()
	b.shared.used -= r.size()
	if b.head == len(b.items) {
		b.release()
	}
	return r
}

// unpop returns the most recently popped batch to the front of the queue.
func (b *backlog) unpop(r bufferedBatch) {
	if b.head > 0 {
		b.head--
		b.items[b.head] = r
	} else {
		b.items = slices.Insert(b.items, 0, r)
	}
	b.bytes += r.size()
	b.shared.used += r.size()
}

// clear drops all batches, with the flags of those dropped earlier, and returns their number.
func (b *backlog) clear() int {
	n := b.len()
	b.shared.used -= b.bytes
	b.bytes, b.back, b.afterDrop = 0, false, false
	b.release()
	return n
}

// release empties items, and frees the array if it is large.
func (b *backlog) release() {
	b.head = 0
	if cap(b.items) > 256 {
		b.items = nil
		return
	}
	clear(b.items)
	b.items = b.items[:0]
}
