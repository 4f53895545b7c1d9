package router

import (
	"math/bits"

	"github.com/kvcluster/kvcluster/indexer"
)

// depths holds, for each tier, the number of leading blocks that a rank's tier walk has covered after that tier.
type depths [indexer.NumTiers]uint32

// board collects the depths of a query's ranks, indexed by place, so that responses are written in order
// without sorting. Only marks is cleared between queries. A board belongs to one searcher.
type board struct {
	marks []uint64 // bit p is set if place p has a score
	depth []depths // by place; valid only where the mark is set
	best  uint32   // the greatest depth that any place has had
}

// reset empties the board and sizes it for n places.
func (b *board) reset(n int) {
	words := (n + 63) / 64
	if cap(b.marks) < words {
		b.marks = make([]uint64, words)
		b.depth = make([]depths, words*64)
	}
	b.marks = b.marks[:words]
	clear(b.marks)
	b.best = 0
	b.depth = b.depth[:cap(b.depth)]
}

// raise sets the depths of a place. If the place already has a score, it keeps the maximum of each tier.
func (b *board) raise(p place, d depths) {
	b.best = max(b.best, d[len(d)-1])
	bit := uint64(1) << (p & 63)
	if b.marks[p>>6]&bit == 0 {
		b.marks[p>>6] |= bit
		b.depth[p] = d
		return
	}
	have := &b.depth[p]
	for t := range have {
		have[t] = max(have[t], d[t])
	}
}

// at returns the depths of a place, or zeros.
func (b *board) at(p place) (d depths) {
	if b.marks[p>>6]&(1<<(p&63)) != 0 {
		d = b.depth[p]
	}
	return d
}

// remove drops the score of a place. It may be called while all yields.
func (b *board) remove(p place) { b.marks[p>>6] &^= 1 << (p & 63) }

// all yields the places that have a score, in order.
func (b *board) all(yield func(place, *depths) bool) {
	for w, word := range b.marks {
		for ; word != 0; word &= word - 1 {
			p := place(w<<6 + bits.TrailingZeros64(word))
			if !yield(p, &b.depth[p]) {
				return
			}
		}
	}
}
