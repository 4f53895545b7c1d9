package stream

import (
	"bytes"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// bufferedBatch is an undecoded batch in a backlog.
type bufferedBatch struct {
	rawBatch
	back      bool // Seq is not above that of the connection's previous batch, as after an engine restart
	afterDrop bool // the backlog overflowed and dropped the batches before this one
}

const batchOverhead = 64 // estimated bytes per batch besides its payload

func (r bufferedBatch) size() int64 { return int64(len(r.Payload)) + batchOverhead }

func (r bufferedBatch) position() state.Position {
	return state.Position{Set: true, Sequence: r.Seq, Digest: r.Digest}
}

// bufferLimit is the memory limit, in bytes, that all backlogs of a loop share.
type bufferLimit struct{ used, max int64 }

// backlog is a bounded FIFO queue of batches. If a new batch does not fit, the backlog drops all queued
// batches and restarts with the new one. It therefore always holds the most recent batches, and every dropped
// batch is older than those.
type backlog struct {
	shared   *bufferLimit    // the loop's limit, which applies in addition to the two below
	maxItems int             // Config.BufferBatches
	maxBytes int64           // Config.BufferBytes
	items    []bufferedBatch // oldest first
	bytes    int64           // total size of the queued batches
	// If push drops the new batch too, the queue is empty and these keep that batch's flags for the next one.
	back, afterDrop bool
	lastDropped     state.Position // the newest batch that an overflow has dropped; see droppedBeforeFront
}

func (l *loop) newBacklog() backlog {
	return backlog{shared: &l.buffers, maxItems: l.cfg.BufferBatches, maxBytes: l.cfg.BufferBytes}
}

func (b *backlog) len() int              { return len(b.items) }
func (b *backlog) front() *bufferedBatch { return &b.items[0] }

// push appends a copy of a batch. It returns the number of batches dropped on
// overflow. That number includes r if r does not fit even into the emptied backlog.
func (b *backlog) push(r bufferedBatch) (dropped int) {
	r.back = r.back || b.back
	r.afterDrop = r.afterDrop || b.afterDrop
	b.back = false
	b.afterDrop = false
	if b.len() >= b.maxItems || b.bytes+r.size() > b.maxBytes || b.shared.used+r.size() > b.shared.max {
		r.back = r.back || slices.ContainsFunc(b.items, func(o bufferedBatch) bool { return o.back }) // keep the evidence of a restart
		if b.len() > 0 {
			b.lastDropped = b.items[b.len()-1].position()
		}
		dropped = b.clear()
		r.afterDrop = true
		if r.size() > b.maxBytes || b.shared.used+r.size() > b.shared.max {
			b.back = r.back
			b.afterDrop = true
			b.lastDropped = r.position()
			return dropped + 1
		}
	}
	r.Payload = bytes.Clone(r.Payload)
	b.items = append(b.items, r)
	b.charge(r.size())
	return dropped
}

// droppedBeforeFront returns the batch that arrived right before the queued ones, if an overflow has dropped it.
func (b *backlog) droppedBeforeFront() state.Position {
	if b.afterDrop || b.len() > 0 && b.front().afterDrop {
		return b.lastDropped
	}
	return state.Position{}
}

// charge adds n bytes to the memory of the backlog and of its loop. n is negative when batches leave.
func (b *backlog) charge(n int64) {
	b.bytes += n
	b.shared.used += n
}

// pop removes and returns the oldest batch.
func (b *backlog) pop() bufferedBatch {
	r := b.items[0]
	b.items[0] = bufferedBatch{}
	b.items = b.items[1:]
	b.charge(-r.size())
	if len(b.items) == 0 {
		b.items = nil // frees the array
	}
	return r
}

// unpop returns the most recently popped batch to the front of the queue.
func (b *backlog) unpop(r bufferedBatch) {
	b.items = slices.Insert(b.items, 0, r)
	b.charge(r.size())
}

// takeRestart reports whether the sequence number went back at any queued or dropped batch, which suggests an engine
// restart. It clears that evidence, so the caller must handle the restart.
func (b *backlog) takeRestart() bool {
	restarted := b.back
	b.back = false
	for i := range b.items {
		restarted = restarted || b.items[i].back
		b.items[i].back = false
	}
	return restarted
}

// clear drops all batches, with the flags of those dropped earlier, and returns their number.
func (b *backlog) clear() int {
	n := b.len()
	b.charge(-b.bytes)
	b.items = nil
	b.back = false
	b.afterDrop = false
	return n
}
