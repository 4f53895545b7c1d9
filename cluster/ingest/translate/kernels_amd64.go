//go:build amd64 && !race && !purego

package translate

import (
	"math/bits"
	"unsafe"

	"golang.org/x/sys/cpu"

	"github.com/kvcluster/kvcluster/cluster/internal/cpucache"
)

// The assembly kernels read memory that the race detector does not follow, so race
// builds use the portable ones.

// The kernels of a batch work on n keys and their blocks. rest has room for 3n indices:
// those of the keys that are left to the caller come first, and their number is the result.
// (probe leaves none; it returns the number of keys that may be mapped.)

//go:noescape
func probeAVX512(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)

//go:noescape
func probeAVX2(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)

//go:noescape
func enterAVX512(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)

//go:noescape
func enterAVX2(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)

//go:noescape
func takeAVX512(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)

//go:noescape
func takeAVX2(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)

//go:noescape
func scanAVX512(bucket *[bucketWords]uint32, tag, tagMask uint32) uint32

//go:noescape
func scanAVX2(bucket *[bucketWords]uint32, tag, tagMask uint32) uint32

//go:noescape
func locate(keys *uint64, blocks *probe, n int, table *uint32, buckets, mul uint64, tagMask uint32)

//go:noescape
func prefetchHomes(keys *uint64, n int, table *uint32, buckets, mul uint64)

//go:noescape
func locateAVX512(keys *uint64, blocks *probe, n int, table *uint32, buckets, mul uint64, tagMask uint32)

//go:noescape
func splitAVX512(old, table *uint32, n uint64, oldMask uint32) (count int)

// kernel is the widest one that this CPU has; tests set it to compare them.
type kernel uint8

const (
	kernelGo kernel = iota
	kernelAVX2
	kernelAVX512
)

func bestKernel() kernel {
	switch {
	case !cpu.X86.HasAVX2 || !cpu.X86.HasBMI1 || !cpu.X86.HasBMI2:
		return kernelGo
	case !cpu.X86.HasAVX512F || !cpu.X86.HasAVX512DQ:
		return kernelAVX2
	}
	return kernelAVX512
}

// locate fills in home and tag of keys and prefetches the buckets: every event of a stream
// meets tables that other streams have pushed out of the caches. All of them at once, and
// into the L2: the first-level cache waits for few lines at a time.
func (m *blockMap) locate(keys []uint64, blocks []probe) {
	if m.scratch.kernel == kernelGo {
		m.locateGo(keys, blocks)
		return
	}
	if n := len(keys) &^ 7; m.scratch.kernel == kernelAVX512 && n > 0 {
		locateAVX512(&keys[0], &blocks[0], n, &m.table[0], m.buckets, m.mul, m.tagMask)
		if keys, blocks = keys[n:], blocks[n:]; len(keys) == 0 {
			return
		}
	}
	locate(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.mul, m.tagMask)
}

// split enters what old has into the doubled table, but for buckets that were spilled into.
func (m *blockMap) split(old []uint32, oldMask uint32) {
	if m.scratch.kernel == kernelAVX512 {
		m.count += splitAVX512(&old[0], &m.table[0], m.buckets/2, oldMask)
		return
	}
	m.splitGo(old, oldMask)
}

func (m *blockMap) probeBatch(keys []uint64, blocks []probe) (open int) {
	switch m.scratch.kernel {
	case kernelAVX512:
		return probeAVX512(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, nil, &m.chunks[0])
	case kernelAVX2:
		return probeAVX2(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, nil, &m.chunks[0])
	}
	return m.probeGo(blocks)
}

func (m *blockMap) enterBatch(keys []uint64, blocks []probe, rest []uint32) (left int) {
	switch m.scratch.kernel {
	case kernelAVX512:
		return enterAVX512(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, &rest[0], nil)
	case kernelAVX2:
		return enterAVX2(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, &rest[0], nil)
	}
	return leaveAll(rest, len(keys))
}

func (m *blockMap) takeBatch(keys []uint64, blocks []probe, rest []uint32) (left int) {
	switch m.scratch.kernel {
	case kernelAVX512:
		return takeAVX512(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, &rest[0], &m.chunks[0])
	case kernelAVX2:
		return takeAVX2(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, &rest[0], &m.chunks[0])
	}
	return leaveAll(rest, len(keys))
}

// scan compares one bucket; the result is as probe.found.
func (m *blockMap) scan(b uint64, tag uint32) uint32 {
	switch m.scratch.kernel {
	case kernelAVX512:
		return scanAVX512(m.bucket(b), tag, m.tagMask)
	case kernelAVX2:
		return scanAVX2(m.bucket(b), tag, m.tagMask)
	}
	return m.scanGo(b, tag)
}

// ahead prefetches the home buckets of keys, of which there is one at least.
func (m *blockMap) ahead(keys []uint64) {
	if m.scratch.kernel != kernelGo {
		prefetchHomes(&keys[0], len(keys), &m.table[0], m.buckets, m.mul)
	}
}

// approach prefetches what entering n keys below a parent begins with: the parent's bucket,
// and the units that they will get.
func (m *blockMap) approach(hasParent bool, parent uint64, n int) {
	if m.scratch.kernel == kernelGo {
		return
	}
	if hasParent {
		home, _ := m.hash(parent)
		cpucache.Prefetch(m.bucket(home))
	}
	if free := m.free[m.rotor]; free != 0 {
		u := bits.TrailingZeros64(free)
		cpucache.PrefetchBytes(unsafe.Pointer(&m.chunks[m.rotor][u*unitWords]), min(n*10, (chunkUnits-u)*unitWords*8))
	}
}
