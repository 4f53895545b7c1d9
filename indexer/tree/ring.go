package tree

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// ring carries frames from one writer to one lane. A frame lies in one piece: what
// does not fit before the end of the ring begins at its start, behind a skip mark. A
// frame that is longer than half a ring goes beside it, its place taken by a mark.
//
//	... | frame | frame | skip | (unused to the end)
//	head, tail: words written and read since the beginning
type ring struct {
	words []uint64
	mask  uint64
	long  chan *indexer.Frame // frames that are too long

	_       [64]byte
	head    atomic.Uint64 // the writer's
	written atomic.Uint64 // frames
	stalled atomic.Uint64
	closed  atomic.Bool
	_       [64]byte
	tail    atomic.Uint64 // the lane's
	applied atomic.Uint64 // frames
	_       [64]byte

	// awaited is for how many applied frames the writer waits, 0 = it does not; reached
	// says that they are.
	awaited atomic.Uint64
	reached chan struct{}

	// stamps are when every sampleFrames-th frame was written, after opened. There are more than
	// such frames can be in the ring, so none is overwritten before the lane has read it.
	stamps []time.Duration
	opened time.Time

	cachedTail uint64           // the writer's, as it last saw it
	next       uint64           // the lane's: tail, before it is published
	done       uint64           // the lane's: applied, before it is published
	taken      []*indexer.Frame // the lane's: long frames to recycle when it publishes
}

const (
	skipMark  = ^uint64(0)
	longMark  = ^uint64(0) - 1
	longQueue = 4
	// stampWords is less than sampleFrames frames take, long ones among them.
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

// offer copies a frame in, or reports that there is no room.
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
		r.long <- copyLong(f) // nobody else puts anything in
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

// longFrames recycles the copies of long frames. Faulting in fresh ones was a twentieth of ingest
// at page size 1.
var longFrames = sync.Pool{New: func() any { return new(indexer.Frame) }}

func copyLong(f indexer.Frame) *indexer.Frame {
	long := longFrames.Get().(*indexer.Frame)
	if cap(*long) < len(f) {
		*long = make(indexer.Frame, 0, 2*len(f))
	}
	*long = append((*long)[:0], f...)
	return long
}

// stamp is when the n-th frame was written, for every sampleFrames-th.
func (r *ring) stamp(n uint64) *time.Duration {
	return &r.stamps[n/sampleFrames%uint64(len(r.stamps))]
}

// take returns the next frame, or nil. It is valid until publish.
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

// publish gives the room of the frames taken back, and says that they are applied. It
// returns how long the last of them that is timed took since it was written; 0 = none is.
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
			default: // a word that nobody has heard yet
			}
		}
	}
	if r.next != r.tail.Load() {
		r.tail.Store(r.next)
	}
	return took
}

// await returns when the lane, which lives until done is closed, has applied everything
// that the writer has written. Only the writer may call it.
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
