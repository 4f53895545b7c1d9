//go:build linux && !race

package translate

import (
	"fmt"
	"math/bits"
	"slices"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/indexer/ospage"
)

// Memory is an allocator outside the Go heap for the maps of many translators. The garbage collector does not
// scan it, and huge pages reduce TLB misses. It maps slabs of 2 MiB, and unmaps every empty slab except the
// last. It is safe for concurrent use.
type Memory struct {
	kernel ospage.Kernel // immutable
	mu     struct {
		sync.Mutex
		slabs    map[uintptr]*slab // by address; mu also guards their fields. Larger allocations are mapped separately.
		open     []*slab           // those that may have space for a chunk, so that alloc does not search the full ones
		reserved uint64            // bytes mapped
		used     uint64            // bytes allocated, rounded up to granules
	}
}

const (
	slabBytes = 2 << 20
	granule   = 512 // allocation unit in bytes; a chunk takes five
	slabWords = slabBytes / granule / 64
)

// slab is a mapping of 2 MiB that is allocated in granules.
type slab struct {
	data []byte
	free [slabWords]uint64 // bit per granule: free
	left int               // number of free granules
	// failedSize is the smallest request, in granules, that has failed since the last release.
	failedSize int
	// needsTrim is set if memory was released since Trim last visited the slab.
	needsTrim bool
}

func (s *slab) address() uintptr         { return uintptr(unsafe.Pointer(&s.data[0])) }
func (s *slab) empty() bool              { return s.left == slabBytes/granule }
func (s *slab) mayFit(granules int) bool { return s.left >= granules && granules < s.failedSize }
func (s *slab) isOpen() bool             { return s.mayFit(chunkBytes / granule) }

// NewMemory returns an empty Memory.
func NewMemory() *Memory { return &Memory{kernel: ospage.System()} }

// Reserved returns the bytes mapped and the bytes allocated.
func (m *Memory) Reserved() (reserved, used uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.reserved, m.mu.used
}

// alloc returns n bytes whose content is undefined, aligned to a granule.
func (m *Memory) alloc(n int) unsafe.Pointer {
	m.mu.Lock()
	defer m.mu.Unlock()
	g := (n + granule - 1) / granule
	m.mu.used += uint64(g * granule)
	if g > slabBytes/granule {
		return unsafe.Pointer(&m.mapped(n)[0])
	}
	for i := 0; ; i++ {
		if i == len(m.mu.open) {
			m.addSlab()
		}
		s := m.mu.open[i]
		if !s.mayFit(g) {
			continue
		}
		at := s.take(g)
		if at < 0 {
			s.failedSize = g
		}
		if !s.isOpen() {
			m.mu.open = slices.Delete(m.mu.open, i, i+1)
			i--
		}
		if at >= 0 {
			return unsafe.Pointer(&s.data[at*granule])
		}
	}
}

func (m *Memory) addSlab() {
	s := &slab{data: m.mapped(slabBytes), left: slabBytes / granule, failedSize: slabBytes/granule + 1}
	for i := range s.free {
		s.free[i] = ^uint64(0)
	}
	if m.mu.slabs == nil {
		m.mu.slabs = map[uintptr]*slab{}
	}
	m.mu.slabs[s.address()] = s
	m.mu.open = append(m.mu.open, s)
}

func (m *Memory) removeSlab(s *slab) {
	delete(m.mu.slabs, s.address())
	m.mu.open = slices.DeleteFunc(m.mu.open, func(o *slab) bool { return o == s })
	m.unmap(s.data)
}

func (m *Memory) release(p unsafe.Pointer, n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	g := (n + granule - 1) / granule
	m.mu.used -= uint64(g * granule)
	if g > slabBytes/granule {
		m.unmap(unsafe.Slice((*byte)(p), roundUp(n)))
		return
	}
	s := m.mu.slabs[uintptr(p)&^(slabBytes-1)]
	if s == nil {
		panic("translate: release of memory that is not from here")
	}
	wasOpen := s.isOpen()
	s.put(int(uintptr(p)%slabBytes/granule), g)
	switch {
	case s.empty() && len(m.mu.slabs) > 1:
		m.removeSlab(s)
	case !wasOpen && s.isOpen():
		m.mu.open = slices.Insert(m.mu.open, 0, s) // its pages are still resident
	}
}

// Close unmaps the empty slab that is kept for reuse. Call it after closing all translators. It returns the
// bytes that unclosed translators still use. The Memory remains usable.
func (m *Memory) Close() (used uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.mu.slabs {
		if s.empty() {
			m.removeSlab(s)
		}
	}
	return m.mu.used
}

// Trim returns whole free pages inside slabs to the kernel, such as those that growing tables leave behind. It
// visits at most max of the slabs with releases since their last visit, and returns the number of bytes.
// Reusing such a page causes a page fault, so call Trim periodically and not after every release.
func (m *Memory) Trim(max int) (bytes uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.mu.slabs {
		if s.needsTrim && max > 0 {
			max--
			s.needsTrim = false
			bytes += s.trimPages(m.kernel)
		}
	}
	return bytes
}

// trimPages releases the system pages inside each range of free granules.
func (s *slab) trimPages(k ospage.Kernel) (bytes uint64) {
	for at := 0; at < slabBytes/granule; at++ {
		from := at
		for at < slabBytes/granule && s.free[at/64]>>(at%64)&1 != 0 {
			at++
		}
		if at > from {
			bytes += uint64(k.Release(s.data[from*granule : at*granule]))
		}
	}
	return bytes
}

func roundUp(n int) int { return (n + slabBytes - 1) &^ (slabBytes - 1) }

// mapped maps size zeroed bytes, aligned and rounded up to the slab size. The caller must hold mu.
func (m *Memory) mapped(size int) []byte {
	n := roundUp(size)
	const flags = unix.MAP_PRIVATE | unix.MAP_ANON | unix.MAP_NORESERVE
	start, err := unix.MmapPtr(-1, 0, nil, uintptr(n+slabBytes), unix.PROT_READ|unix.PROT_WRITE, flags)
	if err != nil {
		panic(fmt.Sprintf("translate: map %d bytes: %v", n+slabBytes, err)) // as the runtime does when the heap cannot grow
	}
	b := unsafe.Slice((*byte)(start), n+slabBytes)
	skip := int(-uintptr(start) & (slabBytes - 1))
	trim(b[:skip])
	trim(b[skip+n:])
	b = b[skip : skip+n : skip+n]
	_ = unix.Madvise(b[:size&^(slabBytes-1)], unix.MADV_HUGEPAGE) // a hint; the last huge page would be partly unused
	m.mu.reserved += uint64(n)
	return b
}

func (m *Memory) unmap(b []byte) {
	m.mu.reserved -= uint64(len(b))
	trim(b)
}

// trim unmaps b, which may be a part of a mapping.
func trim(b []byte) {
	if len(b) > 0 {
		if err := unix.MunmapPtr(unsafe.Pointer(&b[0]), uintptr(len(b))); err != nil {
			panic(fmt.Sprintf("translate: unmap %d bytes: %v", len(b), err))
		}
	}
}

// take allocates g consecutive granules and returns the index of the first, or -1.
func (s *slab) take(g int) int {
	run := 0
	for i := 0; i < slabBytes/granule; {
		w := s.free[i/64] >> (i % 64)
		if w == 0 {
			run = 0
			i = (i/64 + 1) * 64
			continue
		}
		if z := bits.TrailingZeros64(w); z > 0 {
			run = 0
			i += z
			continue
		}
		ones := min(bits.TrailingZeros64(^w), 64-i%64)
		run += ones
		i += ones
		if run >= g {
			at := i - run
			for j := at; j < at+g; j++ {
				s.free[j/64] &^= 1 << (j % 64)
			}
			s.left -= g
			return at
		}
	}
	return -1
}

func (s *slab) put(at, g int) {
	for j := at; j < at+g; j++ {
		s.free[j/64] |= 1 << (j % 64)
	}
	s.left += g
	s.failedSize = slabBytes/granule + 1
	s.needsTrim = true
}
