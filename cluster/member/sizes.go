package member

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/sizes"
)

// Sizes is an immutable measurement of the partitions, in blocks. A block counts once for each slot and
// tier that holds it.
type Sizes struct {
	At time.Time
	// Members holds the size of each partition on each member that responded.
	Members map[string][]uint64
	// Partitions holds each partition's size: the sum, over its stripes, of the largest replica. A stripe
	// does not shrink while an owner does not respond and no other is in sync.
	Partitions []uint64
}

// Of returns the blocks of a partition on one owner, or -1 if the owner did not respond. s may be nil.
func (s *Sizes) Of(partition int, owner string) int64 {
	if s == nil || partition >= len(s.Members[owner]) {
		return -1
	}
	return int64(s.Members[owner][partition])
}

// Held returns the total blocks on a member, or 0 if it did not respond. s may be nil.
func (s *Sizes) Held(member string) (sum uint64) {
	if s != nil {
		for _, n := range s.Members[member] {
			sum += n
		}
	}
	return sum
}

// Balance returns the fullest member's blocks divided by its weighted share; 1 is even. For an empty
// index it counts partitions instead. Sizes older than maxAge are refreshed in the background.
func (m *Member) Balance(maxAge time.Duration) float64 {
	return m.sizes.Balance(maxAge)
}

// FreshSizes is like Sizes, but waits for the refresh until ctx is done.
func (m *Member) FreshSizes(ctx context.Context, maxAge time.Duration) *Sizes {
	return sizesOf(m.sizes.Fresh(ctx, maxAge))
}

func sizesOf(x *sizes.Measurement) *Sizes {
	if x == nil {
		return nil
	}
	return &Sizes{At: x.At, Members: x.Members, Partitions: x.Partitions}
}

// Shortfalls returns plan.Shortfalls. A measurement older than maxAge is refreshed in the background.
func (m *Member) Shortfalls(maxAge time.Duration) (now uint64, without map[string]uint64) {
	if x := m.sizes.Cached(maxAge); x != nil {
		return m.control.Shortfalls(x.Memory())
	}
	return 0, nil
}
