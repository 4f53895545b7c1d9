package tree

import (
	"context"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// ring is the single-producer, single-consumer queue of frames from one writer to one lane. A frame is always
// contiguous. If it does not fit before the end of the buffer, the writer puts a skipMark there and wraps
// around. A frame longer than half the buffer is sent through the channel long, and a longMark keeps its place
// in the order.
//
//	... | frame | frame | skip | (unused to the end)
//
// The writer publishes frames by storing head, and the lane releases their space by storing tail.
type ring struct {
	words []uint64            // the buffer; the writer replaces it only while the ring is empty
	mask  uint64              // len(words) - 1; replaced with words
	long  chan *indexer.Frame // copies of long frames, in order

	_ [64]byte
	// The writer updates these fields, and any goroutine may load them.
	head    atomic.Uint64 // total words written
	written atomic.Uint64 // total frames written
	closed  atomic.Bool   // the writer is closed
	_       [64]byte
	// The lane updates these fields, and any goroutine may load them.
	tail    atomic.Uint64 // total words released
	applied atomic.Uint64 // total frames applied
	_       [64]byte

	// awaited is the value of applied for which the writer waits, or 0. When the lane reaches it, the lane
	// resets it and signals reached.
	awaited atomic.Uint64
	reached chan struct{}

	// stamps holds the write time of every sampleFrames-th frame, relative to opened, which is immutable. The
	// writer stores a stamp before head. There are more stamps than sampled frames fit in the ring, so none is
	// overwritten before the lane has read it.
	stamps []time.Duration
	opened time.Time

	cachedTail uint64           // private to the writer: tail as last loaded
	next       uint64           // private to the lane: tail, before it is published
	done       uint64           // private to the lane: applied, before it is published
	taken      []*indexer.Frame // private to the lane: long frames to recycle in publish
}

const (
	skipMark  = ^uint64(0)
	longMark  = ^uint64(0) - 1
	longQueue = 4
	// stampWords is the buffer size per stamp. sampleFrames frames take more words, even if some are long.
	stampWords = 4 * sampleFrames
)

func newRing(words int) *ring {
	r := &ring{long: make(chan *indexer.Frame, longQueue), reached: make(chan struct{}, 1), opened: time.Now()}
	r.resize(words)
	return r
}

// empty reports whether the lane has applied and published every frame.
func (r *ring) empty() bool { return r.tail.Load() == r.head.Load() }

// resize replaces the buffer. The writer may call it while the ring is empty: the lane does not
// read the buffer or the stamps again until head moves.
func (r *ring) resize(words int) {
	r.words, r.mask = make([]uint64, words), uint64(words-1)
	r.stamps = make([]time.Duration, max(1, words/stampWords))
}

// offer copies a frame into the ring, or returns false if the ring is full. Only the writer may call it.
func (r *ring) offer(f indexer.Frame) bool {
	size := uint64(len(r.words))
	n := uint64(len(f))
	long := n > size/2
	if long {
		n = 1
	}
	head := r.head.Load()
	at, skip := head&r.mask, uint64(0)
	if at+n > size {
		skip = size - at
	}
	if head+skip+n-r.cachedTail > size {
		r.cachedTail = r.tail.Load()
		if head+skip+n-r.cachedTail > size {
			return false
		}
	}
	if long {
		if len(r.long) == cap(r.long) {
			return false
		}
		r.long <- copyLong(f) // cannot block: the writer is the only sender
	}
	if skip > 0 {
		r.words[at] = skipMark
		at = 0
	}
	if long {
		r.words[at] = longMark
	} else {
		copy(r.words[at:], f)
	}
	if n := r.written.Add(1); n%sampleFrames == 0 {
		*r.stamp(n) = time.Since(r.opened)
	}
	r.head.Store(head + skip + n)
	return true
}

// longFrames recycles the copies of long frames. With a block size of 1, page faults on fresh copies would
// take about 5% of the ingest time.
var longFrames = sync.Pool{New: func() any { return new(indexer.Frame) }}

func copyLong(f indexer.Frame) *indexer.Frame {
	long := longFrames.Get().(*indexer.Frame)
	if cap(*long) < len(f) {
		*long = make(indexer.Frame, 0, 2*len(f))
	}
	*long = append((*long)[:0], f...)
	return long
}

// stamp returns the stamp of the last sampled frame at or before frame n.
func (r *ring) stamp(n uint64) *time.Duration {
	return &r.stamps[n/sampleFrames%uint64(len(r.stamps))]
}

// take returns the next frame, or nil. The frame is valid until publish. Only the lane may call it.
func (r *ring) take() indexer.Frame {
	for r.next != r.head.Load() {
		at := r.next & r.mask
		switch w := r.words[at]; w {
		case skipMark:
			r.next += uint64(len(r.words)) - at
		case longMark:
			r.next++
			r.done++
			r.taken = append(r.taken, <-r.long)
			return *r.taken[len(r.taken)-1]
		default:
			n := uint64(lo(w))
			r.next += n
			r.done++
			return indexer.Frame(r.words[at : at+n : at+n])
		}
	}
	return nil
}

// publish marks the taken frames as applied and releases their space. It returns the time since the last sampled
// frame among them was written, or 0 if none was sampled. Only the lane may call it.
func (r *ring) publish() (took time.Duration) {
	for i, f := range r.taken {
		longFrames.Put(f)
		r.taken[i] = nil
	}
	r.taken = r.taken[:0]
	if before := r.applied.Load(); r.done != before {
		r.applied.Store(r.done)
		if r.done/sampleFrames != before/sampleFrames {
			took = time.Since(r.opened) - *r.stamp(r.done)
		}
		if n := r.awaited.Load(); n != 0 && n <= r.done && r.awaited.CompareAndSwap(n, 0) {
			select {
			case r.reached <- struct{}{}:
			default: // an earlier signal is still pending
			}
		}
	}
	if r.next != r.tail.Load() {
		r.tail.Store(r.next)
	}
	return took
}

// await blocks until the lane has applied all frames written so far. done must be closed when the lane stops.
// Only the writer may call it.
func (r *ring) await(ctx context.Context, done <-chan struct{}) error {
	written := r.written.Load()
	for {
		if r.applied.Load() >= written {
			return nil
		}
		r.awaited.Store(written)
		if r.applied.Load() >= written {
			return nil
		}
		select {
		case <-r.reached:
		case <-ctx.Done():
			return ctx.Err()
		case <-done:
			if r.applied.Load() < written {
				return indexer.ErrClosed
			}
		}
	}
}

const (
	// ringBudgetWords bounds the buffers of all rings of an index together: 32 MiB.
	ringBudgetWords = 4 << 20
	// minRingWords is the size that a ring in use gets even when the budget is exhausted: 2 KiB.
	minRingWords = 256
)

// ringBudget divides memory evenly among the rings of an index, whose number is the product of
// writers and lanes. A ring takes its buffer with its first frame, and adopts a changed share
// when it is next written while empty.
type ringBudget struct {
	maxWords int          // maximum size of one ring; immutable
	rings    atomic.Int64 // number of rings of open writers
	used     atomic.Int64 // words allocated to those rings
}

// share returns the size that a ring should have: a power of two.
func (b *ringBudget) share() int {
	return min(b.maxWords, max(minRingWords, ringBudgetWords>>bits.Len64(uint64(b.rings.Load()-1))))
}

// fit resizes an empty ring as close to its share as the budget allows. Only the ring's writer may call it.
func (b *ringBudget) fit(r *ring) {
	have, want := len(r.words), b.share()
	if have == want || !r.empty() {
		return
	}
	for {
		used, size := b.used.Load(), want
		for size > max(have, minRingWords) && used+int64(size-have) > ringBudgetWords {
			size /= 2
		}
		if size == have {
			return
		}
		if b.used.CompareAndSwap(used, used+int64(size-have)) {
			r.resize(size)
			return
		}
	}
}

// release returns the share of a ring whose writer has closed.
func (b *ringBudget) release(r *ring) {
	b.rings.Add(-1)
	b.used.Add(-int64(len(r.words)))
}
