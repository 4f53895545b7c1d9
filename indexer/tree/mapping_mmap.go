//go:build linux && !race

package tree

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/indexer/ospage"
)

// defaultReserve is the default address space of a lane: the whole range of a ref.
const defaultReserve = maxUnits * unitBytes

// mapping is reserved address space outside the Go heap.
type mapping struct{ mem []byte }

// reserve maps size bytes of address space. If that fails, for example under an address space limit, it
// retries with half the size, down to least. The range is mapped inaccessible, so it does not count against a
// commit limit.
func (m *mapping) reserve(size, least uint64) error {
	for {
		mem, err := unix.Mmap(-1, 0, int(size), unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
		if err == nil {
			m.mem = mem
			return nil
		}
		if size/2 < least {
			return fmt.Errorf("map %d bytes: %w", size, err)
		}
		size = size / 2
	}
}

func (m *mapping) base() unsafe.Pointer { return unsafe.Pointer(unsafe.SliceData(m.mem)) }
func (m *mapping) length() uint64       { return uint64(len(m.mem)) }

// commit makes n bytes at offset at accessible. Huge pages are requested, but are optional.
func (m *mapping) commit(at, n uint64) error {
	part := m.mem[at : at+n]
	if err := unix.Mprotect(part, unix.PROT_READ|unix.PROT_WRITE); err != nil {
		return fmt.Errorf("commit %d bytes: %w", n, err)
	}
	_ = unix.Madvise(part, unix.MADV_HUGEPAGE)
	return nil
}

// decommit returns pages to the kernel. They stay accessible and read as zero.
func (m *mapping) decommit(k ospage.Kernel, at, n uint64) { k.Release(m.mem[at : at+n]) }

func (m *mapping) release() error {
	if m.mem == nil {
		return nil
	}
	err := unix.Munmap(m.mem)
	m.mem = nil
	if err != nil {
		return fmt.Errorf("unmap: %w", err)
	}
	return nil
}
