package shard

import (
	"iter"
	"math/bits"
)

// Stripes is the number of stripes. Every source belongs to one, and the shard map assigns
// owners to (partition, stripe).
const Stripes = 64

// Stripe is a number below Stripes.
type Stripe uint8

// StripeSet has bit s set for stripe s.
type StripeSet uint64

// AllStripes is the whole of a partition.
const AllStripes = ^StripeSet(0)

// Set returns the set that contains only s.
func (s Stripe) Set() StripeSet { return 1 << s }

// Has reports whether the set contains a stripe.
func (s StripeSet) Has(stripe Stripe) bool { return s&stripe.Set() != 0 }

// Len returns the number of stripes in the set.
func (s StripeSet) Len() int { return bits.OnesCount64(uint64(s)) }

// First returns the lowest stripe of a set that is not empty.
func (s StripeSet) First() Stripe { return Stripe(bits.TrailingZeros64(uint64(s))) }

// All yields the stripes in ascending order.
func (s StripeSet) All() iter.Seq[Stripe] {
	return func(yield func(Stripe) bool) {
		for rest := s; rest != 0 && yield(rest.First()); rest &= rest - 1 {
		}
	}
}

// HashStripe returns the stripe of a source that was registered without one.
func HashStripe(source uint64) Stripe { return Stripe(mix(source) % Stripes) }
