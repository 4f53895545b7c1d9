package pool

import (
	"os"
	"syscall"
	"unsafe"
)

// Large shards are mapped outside the Go heap. On the heap, the garbage collector would reserve as much memory again
// for growth.

// minMappedPages is the size of the smallest shard that is mapped. A smaller one would waste too much of its last page.
const minMappedPages = 8

// allocate gives an empty shard zeroed memory for its slots.
func (s *shard) allocate(slots int) {
	if bytes := int(size(slots, s.width)); bytes >= minMappedPages*os.Getpagesize() {
		mapped, err := syscall.Mmap(-1, 0, bytes, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
		if err == nil {
			s.mapped = mapped
			s.keys = unsafe.Slice((*uint64)(unsafe.Pointer(&mapped[0])), slots)
			s.rows = mapped[8*slots:]
			return
		}
	}
	s.keys = make([]uint64, slots)
	s.rows = make([]byte, slots*s.width)
}

// free ends the use of the shard's memory, and of every row in it.
func (s *shard) free() {
	if s.mapped != nil {
		_ = syscall.Munmap(s.mapped) // it fails only for an invalid range
	}
	*s = shard{}
}
