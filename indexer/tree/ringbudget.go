package tree

import (
	"math/bits"
	"sync/atomic"
)

const (
	// ringBudgetWords bounds the buffers of all rings of an index together: 32 MiB.
	ringBudgetWords = 4 << 20
	// minRingWords is the size that a ring in use gets even when the budget is exhausted: 2 KiB.
	minRingWords = 256
)

// ringBudget divides memory evenly among the rings of an index, whose number is the product of
// writers and lanes. A ring takes its buffer with its first frame, and adopts a changed share
// when it is next written while empty.
type ringBudget struct {
	maxWords int          // maximum size of one ring; immutable
	rings    atomic.Int64 // number of rings of open writers
	used     atomic.Int64 // words allocated to those rings
}

// share returns the size that a ring should have: a power of two.
func (b *ringBudget) share() int {
	return min(b.maxWords, max(minRingWords, ringBudgetWords>>bits.Len64(uint64(b.rings.Load()-1))))
}

// fit resizes an empty ring as close to its share as the budget allows. Only the ring's writer may call it.
func (b *ringBudget) fit(r *ring) {
	have, want := len(r.words), b.share()
	if have == want || !r.empty() {
		return
	}
	for {
		used, size := b.used.Load(), want
		for size > max(have, minRingWords) && used+int64(size-have) > ringBudgetWords {
			size /= 2
		}
		if size == have {
			return
		}
		if b.used.CompareAndSwap(used, used+int64(size-have)) {
			r.resize(size)
			return
		}
	}
}

// release returns the share of a ring whose writer has closed.
func (b *ringBudget) release(r *ring) {
	b.rings.Add(-1)
	b.used.Add(-int64(len(r.words)))
}
