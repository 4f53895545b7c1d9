package translate

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// reinserter inserts blocks into a new table in batches, so that it can use the batch kernels.
type reinserter struct {
	m    *blockMap // the destination; nil when not in use
	n    int       // buffered entries in keys and ids
	keys [128]uint64
	ids  [128]uint32
}

func (s *Scratch) startReinsert(m *blockMap) *reinserter {
	s.reinsert.m, s.reinsert.n = m, 0
	return &s.reinsert
}

func (r *reinserter) add(key uint64, id uint32) {
	r.keys[r.n], r.ids[r.n] = key, id
	r.n++
	if r.n == len(r.keys) {
		r.flush()
	}
}

func (r *reinserter) flush() {
	blocks := r.m.scratch.probes(r.n)
	for i := range blocks {
		blocks[i].id = r.ids[i]
	}
	r.m.enter(r.keys[:r.n], blocks)
	r.n = 0
}

// end inserts the remaining buffered blocks.
func (r *reinserter) end() {
	r.flush()
	r.m = nil
}

// Scratch holds temporary buffers that the translators of one goroutine share, so that they stay in the CPU
// cache. It is not safe for concurrent use. The batches of those translators must not overlap: one must call
// End before another calls Begin.
type Scratch struct {
	keys      []uint64                // hashes for contradiction and takeCopies
	out       []probe                 // see probes
	ids       []uint32                // result of lookupAll
	indexes   []uint32                // see indexLists
	fresh     []uint32                // newly mapped blocks whose orphans attach has yet to store
	engines   []uint64                // hashes for attachChain and unappliedRemovals
	locals    []uint64                // local hashes for attachChain
	masks     []indexer.TierMask      // tiers for attachChain
	builders  []*indexer.FrameBuilder // frames of the open batch; see partTable.active
	reinsert  reinserter              // used while a table is resized
	kernel    kernel                  // instruction set of the batch kernels
	minIDBits int                     // tests raise it to shorten tags, which makes false candidates common
	seen      []uint32                // hash table of duplicate
}

// NewScratch returns scratch memory for the translators of one goroutine.
func NewScratch() *Scratch { return &Scratch{kernel: bestKernel()} }

// probes returns a buffer of n probes. It is not cleared.
func (s *Scratch) probes(n int) []probe {
	if cap(s.out) < n {
		s.out = make([]probe, n+n/2)
	}
	return s.out[:n]
}

// indexLists returns a buffer for the three lists of indexes that a kernel needs for n keys.
func (s *Scratch) indexLists(n int) []uint32 {
	if len(s.indexes) < 3*n {
		s.indexes = make([]uint32, 4*n)
	}
	return s.indexes
}

// duplicate reports whether a value occurs twice in keys. mul is the hash multiplier; see blockMap.mul.
func (s *Scratch) duplicate(keys []uint64, mul uint64) bool {
	sizeBits := bits.Len(uint(2 * len(keys)))
	size := 1 << sizeBits
	if cap(s.seen) < size {
		s.seen = make([]uint32, size)
	}
	seen := s.seen[:size]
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
