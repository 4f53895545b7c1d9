package tree

import (
	"math/bits"
	"sync/atomic"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer/ospage"
)

// arena is the allocator of one lane. It reserves one contiguous address range and allocates objects from it,
// which are addressed by ref. The range contains no Go pointers, so the garbage collector never scans it.
//
//	reserved |####|####|..##|    |####|            uncommitted              |
//	          page  page  span of 3 pages
//
// A page is 4 KiB. A span is 1 to 16 pages of objects of one size class, and a larger object has its own span.
// The pages of an empty span become free, and shrink returns surplus free pages to the kernel. A system page
// may contain several arena pages, and is returned only when all of them are free.
//
// Readers use only base, which is constant while the lane is open. All other fields belong to the lane's
// goroutine. Readers access only committed addresses, and the committed range never shrinks before close.
type arena struct {
	base      unsafe.Pointer // start of the reserved range
	size      uint64         // bytes reserved
	committed uint32         // number of leading pages that are accessible
	top       uint32         // pages at and above this index have never been allocated
	mem       mapping        // the reserved range
	kernel    ospage.Kernel  // system page size, and the call that releases pages

	pages       []page                // descriptors of the pages below top
	freeSet     []uint64              // bit per page below top: not part of a span
	residentSet []uint64              // bit per page of a wholly free system page that may still be resident
	hints       [spanPages + 1]uint32 // hints[n]: no extent of n free pages begins below this page
	free        uint32                // free pages below top
	resident    uint32                // number of bits set in residentSet
	stranded    uint32                // free pages in system pages that are partly in use
	busy        bool                  // the lane applied frames recently; see busyPages
	partial     [numClasses]uint32    // per size class: first span with a free object, or noPage

	live [numPurposes]uint64 // allocated bytes by purpose, rounded up to size classes
}

// ref is the address of an arena object: its offset in units of 16 bytes. The zero ref is nil.
type ref uint32

const (
	unitBytes = 16
	pageBytes = 4 << 10
	pageUnits = pageBytes / unitBytes
	noPage    = ^uint32(0)
	// maxUnits is the range that a ref can address: 32 GiB. The top bit is reserved for flags.
	maxUnits = 1 << 31
	// maxClass is the size of the largest size class, in units.
	maxClass   = 4096
	numClasses = 96
	spanPages  = 16
	// commitPages is the step in which reserved memory is made accessible: 16 MiB.
	commitPages = 4096
)

// purpose is the category under which an allocation is reported in Stats.Bytes.
type purpose uint8

const (
	forChains purpose = iota
	forContent
	forCoverage
	forChildren
	forRuns
	forIslands
	forAliases
	forTiers
	forEngines
	forLimbo
	forHistory
	numPurposes
)

var purposeNames = [numPurposes]string{"chains", "content", "coverage", "children", "runs", "islands", "aliases", "tiers", "engines", "limbo", "evicted"}

// page is the descriptor of one page. All fields except back describe a span, and are valid only in the span's
// first page.
type page struct {
	next, prev uint32 // links in the class's list of spans with free objects (arena.partial)
	freeHead   uint16 // 1 + index of the first object on the free list; 0 = empty list
	used       uint16 // allocated objects
	fresh      uint16 // index of the first object that has never been allocated
	capacity   uint16 // objects that fit in the span
	class      uint8  // size class
	count      uint8  // pages in the span; 0 in its later pages, 1 in a large span
	back       uint8  // distance in pages to the first page of the span
	listed     bool   // the span is in arena.partial
	large      uint32 // pages in the span if it holds one large object, otherwise 0
}

// classUnits is the object size of each class. Sizes step by 1 up to 8 units, by 2 up to 32, by 4 up to 64, and
// then by at most an eighth. classOf maps a size in units to its class. classPages is the span size of each
// class, chosen to waste little space.
var classUnits, classOf, classPages = func() (sizes [numClasses]uint32, of [maxClass + 1]uint8, pages [numClasses]uint8) {
	n := 0
	for s := uint32(1); s <= maxClass; n++ {
		sizes[n] = s
		best := uint32(1)
		for p := uint32(1); p <= spanPages; p++ {
			if s > p*pageUnits {
				continue
			}
			if s > best*pageUnits || waste(s, p)*best < waste(s, best)*p {
				best = p
			}
			if waste(s, best)*32 <= best*pageUnits {
				break
			}
		}
		pages[n] = uint8(best)
		switch {
		case s < 8:
			s++
		case s < 32:
			s += 2
		case s < 64:
			s += 4
		default:
			s += 1 << (bits.Len32(s) - 4)
		}
	}
	c := 0
	for u := uint32(0); u <= maxClass; u++ {
		if u > sizes[c] {
			c++
		}
		of[u] = uint8(c)
	}
	return sizes, of, pages
}()

// waste returns the units left over when a span of the given pages holds objects of the given size.
func waste(size, pages uint32) uint32 { return pages * pageUnits % size }

// roundUp returns the number of units that alloc actually allocates for a request.
func roundUp(units uint32) uint32 {
	if units <= maxClass {
		return classUnits[classOf[units]]
	}
	return (units + pageUnits - 1) / pageUnits * pageUnits
}

func (a *arena) at(r ref) unsafe.Pointer { return unsafe.Add(a.base, uintptr(r)*unitBytes) }

// words returns the first n words of an object, without copying.
func (a *arena) words(r ref, n int) []uint64 { return unsafe.Slice((*uint64)(a.at(r)), n) }

func (a *arena) word(r ref, i int) *uint64 {
	return (*uint64)(unsafe.Add(a.base, uintptr(r)*unitBytes+uintptr(i)*8))
}

// alloc returns an uninitialized object of the given size. The caller must have checked hasSpace, because alloc
// panics when the arena is full.
func (a *arena) alloc(units uint32, p purpose) ref {
	if units > maxClass {
		n := (units + pageUnits - 1) / pageUnits
		at := a.takePages(n)
		a.pages[at] = page{count: 1, large: n}
		a.live[p] += uint64(n) * pageBytes
		return ref(at * pageUnits)
	}
	c := classOf[units]
	a.live[p] += uint64(classUnits[c]) * unitBytes
	return a.object(c, classUnits[c])
}

// object allocates one object of class c, whose objects have size units.
func (a *arena) object(c uint8, size uint32) ref {
	at := a.partial[c]
	if at == noPage {
		at = a.newSpan(c, size)
	}
	s := &a.pages[at]
	var o uint32
	if s.freeHead != 0 {
		o = uint32(s.freeHead - 1)
		s.freeHead = *(*uint16)(a.at(ref(at*pageUnits + o*size)))
	} else {
		o = uint32(s.fresh)
		s.fresh++
	}
	s.used++
	if s.used == s.capacity {
		a.unlist(at)
	}
	return ref(at*pageUnits + o*size)
}

func (a *arena) newSpan(c uint8, size uint32) uint32 {
	n := uint32(classPages[c])
	capacity := n * pageUnits / size
	if c == chainClass {
		n, capacity = 1, chainsPerPage
	}
	at := a.takePages(n)
	for i := range n {
		a.pages[at+i] = page{back: uint8(i)}
	}
	s := &a.pages[at]
	s.class, s.count, s.capacity = c, uint8(n), uint16(capacity)
	a.list(at)
	return at
}

func (a *arena) list(at uint32) {
	s := &a.pages[at]
	s.next, s.prev, s.listed = a.partial[s.class], noPage, true
	if s.next != noPage {
		a.pages[s.next].prev = at
	}
	a.partial[s.class] = at
}

func (a *arena) unlist(at uint32) {
	s := &a.pages[at]
	if s.prev == noPage {
		a.partial[s.class] = s.next
	} else {
		a.pages[s.prev].next = s.next
	}
	if s.next != noPage {
		a.pages[s.next].prev = s.prev
	}
	s.listed = false
}

// release frees an object immediately, so no reader may be able to reach it. Use Lane.retire for an object that
// readers may still hold.
func (a *arena) release(r ref, units uint32, p purpose) {
	if units > maxClass {
		at := uint32(r) / pageUnits
		n := a.pages[at].large
		a.live[p] -= uint64(n) * pageBytes
		a.freePages(at, n)
		return
	}
	c := classOf[units]
	a.live[p] -= uint64(classUnits[c]) * unitBytes
	a.freeObject(r, classUnits[c])
}

func (a *arena) freeObject(r ref, size uint32) {
	at := uint32(r) / pageUnits
	at -= uint32(a.pages[at].back)
	s := &a.pages[at]
	*(*uint16)(a.at(r)) = s.freeHead
	s.freeHead = uint16((uint32(r)-at*pageUnits)/size) + 1
	s.used--
	switch {
	case s.used == 0:
		if s.listed {
			a.unlist(at)
		}
		a.freePages(at, uint32(s.count))
	case !s.listed:
		a.list(at)
	}
}

func (a *arena) refOf(p unsafe.Pointer) ref {
	return ref((uintptr(p) - uintptr(a.base)) / unitBytes)
}

// Words that readers access while the lane may write them must be written with store, and readers must use
// load. The lane may read them directly, because it is the only writer.
//
// store is a release: a reader that loads its value also sees the lane's earlier writes. The lane's later loads may
// pass it. That matters only between the epoch and the pins, which use sync/atomic.

func load(p *uint64) uint64 { return atomic.LoadUint64(p) }

func lo(w uint64) uint32           { return uint32(w) }
func hi(w uint64) uint32           { return uint32(w >> 32) }
func pack(low, high uint32) uint64 { return uint64(low) | uint64(high)<<32 }

// mix is the finaliser of SplitMix64.
func mix(z uint64) uint64 {
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}

// prefetchWords prefetches the start of w[:n], at most 8 cache lines. The hardware prefetcher detects a
// sequential scan only after several misses. The caller is about to read the first line anyway.
func prefetchWords(w []uint64, n int) {
	if n = min(n, len(w)); n > 8 {
		prefetch(unsafe.Pointer(&w[0]), min(n/8+1, 8))
	}
}
