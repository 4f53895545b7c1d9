package tree

import (
	"sync/atomic"
	"unsafe"
)

// Words that readers access while the lane may write them must be written with store, and readers must use
// load. The lane may read them directly, because it is the only writer. On amd64, load is a plain load and
// store is an exchange.

func load(p *uint64) uint64     { return atomic.LoadUint64(p) }
func store(p *uint64, v uint64) { atomic.StoreUint64(p, v) }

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
// sequential scan only after several misses.
func prefetchWords(w []uint64, n int) {
	if n = min(n, len(w)); n > 0 {
		prefetch(unsafe.Pointer(&w[0]), min(n/8+1, 8))
	}
}
