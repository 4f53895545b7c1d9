package tree

import (
	"errors"
	"fmt"
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer/ospage"
)

// ErrMemory reports that a lane cannot reserve memory or has exhausted it. A frame that does not fit puts its
// replica out of sync, like a frame with an unknown name.
var ErrMemory = errors.New("lane memory exhausted")

// The minimum number of free pages that shrink keeps resident, for an idle lane and for a busy one. One long
// prompt frees more than keepPages, and the next prompt would fault those pages in again.
const (
	keepPages = 64
	busyPages = 4 << 20 / pageBytes
)

func (a *arena) open(reserve uint64) error {
	reserve = min(reserve, maxUnits*unitBytes)
	reserve -= reserve % (commitPages * pageBytes)
	if err := a.mem.reserve(reserve, commitPages*pageBytes); err != nil {
		return fmt.Errorf("reserve %d bytes: %w: %w", reserve, ErrMemory, err)
	}
	a.base, a.size, a.kernel = a.mem.base(), a.mem.length(), ospage.System()
	for i := range a.partial {
		a.partial[i] = noPage
	}
	a.partial[chainClass] = noPage
	// Page 0 is never allocated, so that ref 0 can be nil.
	a.ensure(1)
	a.top = 1
	for n := range a.hints {
		a.hints[n] = 1
	}
	return nil
}

func (a *arena) close() error {
	err := a.mem.release()
	*a = arena{}
	return err
}

// limit returns the size of the reservation in pages.
func (a *arena) limit() uint32 { return uint32(a.size / pageBytes) }

// hasSpace reports whether objects with a total size of bytes can be allocated, of which one may have the size
// largest. It adds a margin for fragmentation, and commits the pages that may be needed.
func (a *arena) hasSpace(bytes, largest uint64) bool {
	need := bytes/pageBytes + bytes/pageBytes/4 + 2*numClasses*spanPages
	if uint64(a.limit()-a.top) >= need {
		return a.commit(a.top + uint32(need))
	}
	return a.commit(a.limit()) && a.hasFreeExtents(need, largest/pageBytes+1)
}

// hasFreeExtents reports whether the free extents that can hold a span of any class have at least pages pages in
// total, and one of them has at least largest.
func (a *arena) hasFreeExtents(pages, largest uint64) bool {
	if uint64(a.free)+uint64(a.limit()-a.top) < pages {
		return false
	}
	sum := uint64(a.limit() - a.top)
	one := sum >= largest
	for i := a.hints[spanPages]; i < a.top && (sum < pages || !one); {
		if a.freeSet[i/64]>>(i%64) == 0 {
			i = (i/64 + 1) * 64
			continue
		}
		run := uint32(0)
		for a.isFree(i + run) {
			run++
		}
		if run >= spanPages {
			sum += uint64(run)
			one = one || uint64(run) >= largest
		}
		i += run + 1
	}
	return sum >= pages && one
}

// commit makes the pages below end accessible, and reports whether it succeeded.
func (a *arena) commit(end uint32) bool {
	for a.committed < end {
		n := uint32(min(commitPages, uint64(a.limit()-a.committed)))
		if n == 0 || a.mem.commit(uint64(a.committed)*pageBytes, uint64(n)*pageBytes) != nil {
			return false
		}
		a.committed += n
	}
	return true
}

// ensure grows the descriptors and bitmaps to cover the given number of pages.
func (a *arena) ensure(pages uint32) {
	for uint32(len(a.pages)) < pages {
		a.pages = append(a.pages, page{})
	}
	for uint32(len(a.freeSet))*64 < pages {
		a.freeSet = append(a.freeSet, 0)
		a.residentSet = append(a.residentSet, 0)
	}
}

// takePages allocates n consecutive pages at the lowest possible address.
func (a *arena) takePages(n uint32) uint32 {
	if a.free >= n {
		if at, ok := a.search(n); ok {
			for i := at; i < at+n; i++ {
				w, whole, per := a.systemPage(i)
				if a.freeSet[w]&whole == whole {
					a.resident -= uint32(bits.OnesCount64(a.residentSet[w] & whole))
					a.residentSet[w] &^= whole
					a.stranded += per
				}
				a.freeSet[w] &^= 1 << (i % 64)
			}
			a.stranded -= n
			a.free -= n
			return at
		}
	}
	at := a.top
	if !a.commit(at + n) {
		// The caller checked hasSpace, so its worst-case estimate was too low.
		panic(ErrMemory)
	}
	a.ensure(at + n)
	a.top += n
	return at
}

// search returns the first extent of n free pages below top.
func (a *arena) search(n uint32) (at uint32, ok bool) {
	hint := &a.hints[min(n, spanPages)]
	at, run := a.top, uint32(0) // run counts the free pages just before word w
	for w := *hint / 64; w*64 < a.top && at == a.top; w++ {
		set := a.freeSet[w]
		starts := set // of the extents within the word
		for k := uint32(1); k < n && starts != 0; k *= 2 {
			starts &= starts >> min(k, n-k)
		}
		switch {
		case run+uint32(bits.TrailingZeros64(^set)) >= n:
			at = w*64 - run
		case starts != 0:
			at = w*64 + uint32(bits.TrailingZeros64(starts))
		case ^set == 0:
			run += 64
		default:
			run = uint32(bits.LeadingZeros64(^set))
		}
	}
	if n <= spanPages {
		*hint = at
	}
	return at, at < a.top
}

func (a *arena) isFree(i uint32) bool {
	return i < a.top && a.freeSet[i/64]>>(i%64)&1 != 0
}

// systemPage returns the word and the bits of the pages that share a system page with page i,
// and their number. Linux has no page size above 256 KiB, so they fit one word.
func (a *arena) systemPage(i uint32) (word uint32, mask uint64, pages uint32) {
	pages = uint32(a.kernel.PageSize) / pageBytes
	return i / 64, (1<<pages - 1) << (i % 64 &^ (pages - 1)), pages
}

func (a *arena) freePages(at, n uint32) {
	a.free += n
	a.stranded += n
	for i := at; i < at+n; i++ {
		w, whole, per := a.systemPage(i)
		a.freeSet[w] |= 1 << (i % 64)
		if a.freeSet[w]&whole == whole {
			a.residentSet[w] |= whole
			a.resident += per
			a.stranded -= per
		}
	}
	// Only extents up to the length of the merged one are new.
	from, to := at, at+n
	for at-from < spanPages && a.isFree(from-1) {
		from--
	}
	for to-from < spanPages && a.isFree(to) {
		to++
	}
	for k := range min(to-from, spanPages) + 1 {
		a.hints[k] = min(a.hints[k], from)
	}
}

// reserved returns the bytes taken from the kernel: pages in use, and free pages that may be resident.
func (a *arena) reserved() uint64 { return uint64(a.top-a.free+a.resident+a.stranded) * pageBytes }

// shrink returns free pages to the kernel if far more are resident than are likely to be reused soon. It
// releases at most budget extents, highest first.
func (a *arena) shrink(budget int) {
	keep := max(keepPages, (a.top-a.free)/32)
	if a.busy {
		keep = max(keep, busyPages)
	}
	if a.resident <= keep+keep/2 {
		return
	}
	for w := int((a.top - 1) / 64); w >= 0 && budget > 0 && a.resident > keep; w-- {
		for set := a.residentSet[w]; set != 0 && budget > 0; budget-- {
			high := uint32(w*64 + 63 - bits.LeadingZeros64(set))
			low := high
			for low > uint32(w*64) && set>>((low-1)%64)&1 != 0 {
				low--
			}
			n := high - low + 1
			a.mem.decommit(a.kernel, uint64(low)*pageBytes, uint64(n)*pageBytes)
			for i := low; i <= high; i++ {
				set &^= 1 << (i % 64)
				a.residentSet[w] &^= 1 << (i % 64)
			}
			a.resident -= n
		}
	}
}
