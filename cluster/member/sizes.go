package member

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
)

// What partitions hold, for placement and for people. Every node counts its own copies; who
// wants to know asks all members and keeps what they said for a while.

const (
	methodSizes = "index.sizes"
	// sizesTimeout bounds the wait for a member that does not answer.
	sizesTimeout = 2 * time.Second
)

// Sizes is what partitions held at some moment, in blocks: each block counts once for
// every slot and tier. It is not changed any more.
type Sizes struct {
	At time.Time
	// Members has what each member that answered holds of every partition.
	Members map[string][]uint64
	// Partitions has the sum over its stripes of their largest replica. Of a stripe whose owners
	// did not answer it has what was known before.
	Partitions []uint64

	held  plan.ByStripe
	loads *plan.Loads
}

// Of returns the blocks of an owner's copy of a partition, -1 if it did not say. s may be nil.
func (s *Sizes) Of(partition int, owner string) int64 {
	if s == nil || partition >= len(s.Members[owner]) {
		return -1
	}
	return int64(s.Members[owner][partition])
}

// Held returns the blocks of a member, 0 if it did not say. s may be nil.
func (s *Sizes) Held(member string) (sum uint64) {
	if s != nil {
		for _, n := range s.Members[member] {
			sum += n
		}
	}
	return sum
}

// Balance is the held blocks of the fullest member over its weighted share; 1 is even. An
// empty index is judged by its number of partitions. It does not wait for sizes that are
// older than maxAge.
func (m *Member) Balance(maxAge time.Duration) float64 {
	v, s := m.control.View(), m.Sizes(maxAge)
	if s == nil || len(s.held) == 0 {
		return plan.Balance(v, nil)
	}
	return plan.HeldBalance(v, s.held)
}

// weighed returns the sizes for the planner, nil at first.
func (m *Member) weighed() *Sizes {
	if m.cfg.WeighEvery > 0 {
		return m.Sizes(m.cfg.WeighEvery / 2)
	}
	return m.Sizes(time.Second)
}

// weights are the measured ones of all partitions, nil at first.
func (m *Member) weights() []float64 {
	if s := m.weighed(); s != nil {
		return s.loads.Weights()
	}
	return nil
}

// loads are the measured ones of all stripes, nil at first.
func (m *Member) loads() *plan.Loads {
	if s := m.weighed(); s != nil {
		return s.loads
	}
	return nil
}

type sizing struct {
	writes writeRates
	mu     struct {
		sync.Mutex
		last  *Sizes
		asked chan struct{} // closed when the members have been asked; nil = nobody asks now
	}
}

// Sizes returns what is known, nil at first. If that is older than maxAge the members are
// asked again, which it does not wait for.
func (m *Member) Sizes(maxAge time.Duration) *Sizes {
	last, _ := m.askSizes(maxAge)
	return last
}

// FreshSizes is Sizes, and waits for what is not older than maxAge, as long as ctx allows.
func (m *Member) FreshSizes(ctx context.Context, maxAge time.Duration) *Sizes {
	last, asked := m.askSizes(maxAge)
	if asked == nil {
		return last
	}
	select {
	case <-asked:
	case <-ctx.Done():
	}
	m.sizes.mu.Lock()
	defer m.sizes.mu.Unlock()
	return m.sizes.mu.last
}

// askSizes begins to ask if need be; asked is nil if what is known is young enough.
func (m *Member) askSizes(maxAge time.Duration) (last *Sizes, asked <-chan struct{}) {
	s := &m.sizes
	s.mu.Lock()
	defer s.mu.Unlock()
	young := s.mu.last != nil && time.Since(s.mu.last.At) < maxAge
	if young || m.life.Err() != nil || m.control.View().Cluster.ClusterID == "" {
		return s.mu.last, nil
	}
	if s.mu.asked == nil {
		done := make(chan struct{})
		s.mu.asked = done
		before := s.mu.last
		m.pending.Go(func() {
			defer close(done)
			now := m.collectSizes(before)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.mu.last, s.mu.asked = now, nil
		})
	}
	return s.mu.last, s.mu.asked
}

func (m *Member) collectSizes(before *Sizes) *Sizes {
	ctx, cancel := context.WithTimeout(m.life, sizesTimeout)
	defer cancel()
	v := m.control.View()
	reports := map[string][]stripeUsage{}
	var mu sync.Mutex
	var asked sync.WaitGroup
	for _, x := range v.Members {
		asked.Go(func() {
			if x.Name != m.cfg.Self.Name && !m.seemsAlive(x.Name) {
				return
			}
			answer, err := m.ask(ctx, x.Name, methodSizes, m.serveSizes, nil)
			usage, derr := decodeUsage(answer, len(v.Owners))
			if err = errors.Join(err, derr); err != nil {
				m.log.Debug("a member does not say what its partitions hold", "member", x.Name, "error", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			reports[x.Name] = usage
		})
	}
	asked.Wait()
	return sumUsage(v, reports, before, m.cfg.StripeFrom)
}
