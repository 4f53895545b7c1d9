package model

import (
	"iter"
	"math/bits"
)

// Moment is what one engine held of one prompt of at most 64 blocks: a bit for each
// block, in the device tier and in the host tier.
type Moment [2]uint64

// Envelope bounds a score that is read while the engine's cache changes. The score is at least what the engine held
// throughout the query, and at most what it held at any moment of the query, claim by claim.
//
// It returns the lowest and highest tier walk for a query that may have seen any of the moments. A walk
// is the device score and its continuation in the host tier, in blocks. There must be at least one moment.
func Envelope(moments iter.Seq[Moment]) (least, most [2]int) {
	all, some := Moment{^uint64(0), ^uint64(0)}, Moment{}
	for m := range moments {
		for t := range m {
			all[t] &= m[t]
			some[t] |= m[t]
		}
	}
	return all.walk(), some.walk()
}

// walk continues in the host tier where the device tier ends.
func (m Moment) walk() (w [2]int) {
	w[0] = bits.TrailingZeros64(^m[0])
	w[1] = w[0] + bits.TrailingZeros64(^(m[1] >> w[0]))
	return w
}
