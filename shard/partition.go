package shard

import (
	"iter"
	"math/bits"

	"github.com/kvcluster/kvcluster/shard/keyspace"
)

// DefaultPartitions is the number of partitions of a new cluster: 64 for each of four nodes. About 64 per node is
// the target; more would cost memory, about 32 bytes per (slot, partition) pair.
const DefaultPartitions = 256

// Layout defines how the key space is partitioned. It is fixed when a cluster is bootstrapped.
type Layout struct {
	Partitions uint32
}

// Partition returns the partition of a chain, from its group and its first local hash. A hot partition
// is divided into stripes, which change its owners but not its number.
func (l Layout) Partition(group uint32, first uint64) uint32 {
	return keyspace.Partition(l.Partitions, group, first)
}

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
func HashStripe(source uint64) Stripe { return Stripe(keyspace.Mix(source) % Stripes) }
