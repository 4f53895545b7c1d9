package zmq

import (
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// segmentSize is the unit of read-ahead memory. It holds at least one read.
	segmentSize = 4 * readSize
	// minReadAhead is how many bytes must wait in the kernel before they are moved to a backlog.
	// It is far below a socket buffer, and avoids using a segment for each small batch.
	minReadAhead = 16 << 10
	// readAheadAfter is how long a loop is behind before live streams get a backlog. At 200 steps
	// per second, an engine queues libzmq's default high-water mark of 1,000 batches in 5 s.
	readAheadAfter = 3 * time.Second
	// hugePage is the unit in which segments are mapped. Faults on small pages would cost a
	// saturated node a tenth of its CPU.
	hugePage = 2 << 20
)

// segmentPool hands out read-ahead memory within a budget. Segments are mapped outside the Go
// heap, so a burst neither raises the garbage collector's target nor stays resident. Each pool belongs to
// the goroutine of one loop.
type segmentPool struct {
	used  *atomic.Int64 // bytes in use; atomic, shared by all loops of a network
	limit *atomic.Int64 // budget for used, in bytes; see Network.LimitReadAhead
	spare [][]byte      // mapped but unused segments; the next sweep unmaps them
}

// LimitReadAhead lowers Config.ReceiveBytes for further input, until the next call. The kernel's buffers of all
// subscriptions get as much, besides their overhead.
func (n *Network) LimitReadAhead(bytes int64) {
	n.readAheadLimit.Store(min(bytes, n.cfg.ReceiveBytes))
	n.windowsLimit.Store(bytes)
}

// largestWindow returns a subscription's part of that limit.
func (n *Network) largestWindow() int {
	return int(min(max(n.windowsLimit.Load()/max(1, n.sockets.Load()), minWindow/4), maxWindow))
}

// get returns an empty segment, or nil if the budget is used up.
func (p *segmentPool) get() []byte {
	if p.used.Add(segmentSize) > p.limit.Load() || len(p.spare) == 0 && !p.grow() {
		p.used.Add(-segmentSize)
		return nil
	}
	s := p.spare[len(p.spare)-1]
	p.spare = p.spare[:len(p.spare)-1]
	return s
}

// grow adds the segments of one aligned huge page to the spare ones.
func (p *segmentPool) grow() bool {
	start, err := unix.MmapPtr(-1, 0, nil, 2*hugePage, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
	if err != nil {
		return false
	}
	mapped, skip := unsafe.Slice((*byte)(start), 2*hugePage), int(-uintptr(start)%hugePage)
	unmap(mapped[:skip])
	unmap(mapped[skip+hugePage:])
	page := mapped[skip : skip+hugePage]
	_ = unix.Madvise(page, unix.MADV_HUGEPAGE) // small pages work too
	for at := 0; at < hugePage; at += segmentSize {
		p.spare = append(p.spare, page[at:at:at+segmentSize])
	}
	return true
}

func (p *segmentPool) put(s []byte) {
	p.used.Add(-segmentSize)
	p.spare = append(p.spare, s[:0])
}

// trim returns the spare segments to the operating system.
func (p *segmentPool) trim() {
	for _, s := range p.spare {
		unmap(s[:segmentSize])
	}
	p.spare = nil
}

func unmap(b []byte) {
	if len(b) > 0 {
		_ = unix.MunmapPtr(unsafe.Pointer(&b[0]), uintptr(len(b))) // fails only for memory that grow did not map
	}
}

// backlog holds the bytes that a connection has read but not yet decoded. It absorbs bursts,
// because a publisher drops messages at its high-water mark when TCP stops it. When the backlog
// is full, the connection stops reading. It belongs to the loop goroutine.
type backlog struct {
	pool     *segmentPool // source of the segments
	segments [][]byte     // oldest first; none is empty, except between freeSpace and commit
	offset   int          // consumed bytes of the first segment
	bytes    int64        // bytes not yet consumed, in all segments
}

// freeSpace returns free space at the end, or nil if the budget is used up. After a non-nil result, the
// caller must call commit.
func (b *backlog) freeSpace() []byte {
	if n := len(b.segments); n == 0 || len(b.segments[n-1]) == segmentSize {
		s := b.pool.get()
		if s == nil {
			return nil
		}
		b.segments = append(b.segments, s)
	}
	last := b.segments[len(b.segments)-1]
	return last[len(last):segmentSize]
}

// commit appends the first n bytes of the space that freeSpace returned.
func (b *backlog) commit(n int) {
	i := len(b.segments) - 1
	b.segments[i] = b.segments[i][:len(b.segments[i])+n]
	b.bytes += int64(n)
	if len(b.segments[i]) == 0 {
		b.pool.put(b.segments[i])
		b.segments = b.segments[:i]
	}
}

// keep copies the remainder of one read into an empty backlog, if the budget allows.
func (b *backlog) keep(remaining []byte) bool {
	space := b.freeSpace()
	if space != nil {
		b.commit(copy(space, remaining))
	}
	return space != nil
}

// front returns up to limit of the oldest bytes.
func (b *backlog) front(limit int) []byte {
	if b.bytes == 0 {
		return nil
	}
	s := b.segments[0][b.offset:]
	return s[:min(len(s), limit)]
}

// discard drops n bytes that front returned.
func (b *backlog) discard(n int) {
	b.bytes -= int64(n)
	if b.offset += n; b.offset == len(b.segments[0]) {
		b.pool.put(b.segments[0])
		b.segments, b.offset = b.segments[1:], 0
	}
}

func (b *backlog) clear() {
	for _, s := range b.segments {
		b.pool.put(s)
	}
	b.segments, b.offset, b.bytes = nil, 0, 0
}
