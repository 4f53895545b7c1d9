package translate

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// Scratch holds temporary buffers that the translators of one goroutine share, so that they stay in the CPU
// cache. It is not safe for concurrent use. The batches of those translators must not overlap: one must call
// End before another calls Begin.
type Scratch struct {
	keys       []uint64                // hashes for contradiction and remove
	out        []probe                 // see probes
	ids        []uint32                // result of lookupAll
	indexes    []uint32                // see indexLists
	fresh      []uint32                // newly mapped blocks whose orphans attach has yet to store
	engines    []uint64                // hashes for attachChain and Remove
	locals     []uint64                // local hashes for attachChain
	masks      []indexer.TierMask      // tiers for attachChain
	records    []newRecord             // for storeFresh
	obsolete   []record                // for dropRecords
	dirty      []node                  // for hybrid.dirty
	visited    []node                  // the nodes that refreshCheckpoints has refreshed in the open batch
	dropped    []droppedRecord         // the attached records that the open batch has dropped
	own, above []state                 // for refreshStreaks
	builders   []*indexer.FrameBuilder // frames of the open batch; see partTable.active
	kernel     kernel                  // instruction set of the batch kernels
	minIDBits  int                     // tests raise it to shorten tags, which makes false candidates common
	seen       []uint32                // hash table of duplicate
}

// NewScratch returns scratch memory for the translators of one goroutine.
func NewScratch() *Scratch { return &Scratch{kernel: bestKernel()} }

// sized returns n values of a buffer, which it grows if needed. Their content is undefined.
func sized[T any](buffer *[]T, n int) []T {
	if cap(*buffer) < n {
		*buffer = make([]T, n+n/2)
	}
	return (*buffer)[:n]
}

func (s *Scratch) probes(n int) []probe { return sized(&s.out, n) }

// indexLists returns a buffer for the three lists of indexes that a kernel needs for n keys.
func (s *Scratch) indexLists(n int) []uint32 { return sized(&s.indexes, 3*n) }

// duplicate reports whether a value occurs twice in keys. mul is the hash multiplier; see blockMap.mul.
func (s *Scratch) duplicate(keys []uint64, mul uint64) bool {
	sizeBits := bits.Len(uint(2 * len(keys)))
	size := 1 << sizeBits
	seen := sized(&s.seen, size)
	clear(seen)
	for i, k := range keys {
		at := (k ^ k>>32) * mul >> (64 - sizeBits)
		for ; seen[at] != 0; at = (at + 1) & uint64(size-1) {
			if keys[seen[at]-1] == k {
				return true
			}
		}
		seen[at] = uint32(i + 1)
	}
	return false
}
