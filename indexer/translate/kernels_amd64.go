//go:build amd64 && !race && !purego

package translate

import (
	"math/bits"
	"unsafe"

	"golang.org/x/sys/cpu"

	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// Race builds use the portable kernels, because the race detector does not see memory accesses in assembly.

// Each batch kernel processes n keys and their probes in blocks. rest must have space for 3n indexes. A kernel
// defers the keys that it cannot handle to the caller: it puts their indexes at the start of rest, and returns
// their number. The probe kernels defer nothing, and return the number of keys that may be mapped.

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

// kernel selects an instruction set. Scratch uses the widest one that the CPU supports, and tests override it.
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

// locate computes the home bucket and tag of each key, and prefetches the buckets, which other streams have
// usually evicted from the CPU caches. It issues the prefetches together and targets the L2 cache, because the
// L1 cache supports only a few outstanding misses.
func (m *blockMap) locate(keys []uint64, blocks []probe) {
	if m.scratch.kernel == kernelGo {
		m.locateGo(keys, blocks)
		return
	}
	if n := len(keys) &^ 7; m.scratch.kernel == kernelAVX512 && n > 0 {
		locateAVX512(&keys[0], &blocks[0], n, &m.table[0], m.buckets, m.mul, m.tagMask)
		keys = keys[n:]
		blocks = blocks[n:]
		if len(keys) == 0 {
			return
		}
	}
	locate(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.mul, m.tagMask)
}

// split copies the entries of old into the doubled table. It skips each bucket whose predecessor has spilled,
// because its entries may have another home.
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
	return deferAll(rest, len(keys))
}

func (m *blockMap) takeBatch(keys []uint64, blocks []probe, rest []uint32) (left int) {
	switch m.scratch.kernel {
	case kernelAVX512:
		return takeAVX512(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, &rest[0], &m.chunks[0])
	case kernelAVX2:
		return takeAVX2(&keys[0], &blocks[0], len(keys), &m.table[0], m.buckets, m.tagMask, &rest[0], &m.chunks[0])
	}
	return deferAll(rest, len(keys))
}

// scan compares one bucket with a tag. The result has the format of probe.found.
func (m *blockMap) scan(b uint64, tag uint32) uint32 {
	switch m.scratch.kernel {
	case kernelAVX512:
		return scanAVX512(m.bucket(b), tag, m.tagMask)
	case kernelAVX2:
		return scanAVX2(m.bucket(b), tag, m.tagMask)
	}
	return m.scanGo(b, tag)
}

// ahead prefetches the home buckets of keys, which must not be empty.
func (m *blockMap) ahead(keys []uint64) {
	switch m.scratch.kernel {
	case kernelAVX512:
		m.locate(keys, m.scratch.probes(len(keys)))
	case kernelAVX2:
		prefetchHomes(&keys[0], len(keys), &m.table[0], m.buckets, m.mul)
	}
}

// approach prefetches the first memory that a store of n keys accesses: the parent's bucket, and the units
// that will be allocated next.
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
