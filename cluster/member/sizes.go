package member

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
)

// Partition sizes serve placement and status output. Each node counts its own replicas. A node that
// needs the sizes collects them from all members and caches the result.

const (
	methodSizes = "index.sizes"
	// sizesTimeout limits the wait for an unresponsive member.
	sizesTimeout = 2 * time.Second
)

// Sizes is an immutable measurement of the partitions, in blocks. A block counts once for each slot and
// tier that holds it.
type Sizes struct {
	At time.Time
	// Members holds the size of each partition on each member that responded.
	Members map[string][]uint64
	// Partitions holds each partition's size: the sum, over its stripes, of the largest replica. A stripe
	// whose owners did not respond keeps its previous size.
	Partitions []uint64

	held  plan.ByStripe // the per-stripe sizes behind Partitions
	loads *plan.Loads   // held and the write rates, for the planner
	room  *plan.Room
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
	v, s := plan.WithoutVacated(m.control.View(), m.seemsAlive), m.Sizes(maxAge)
	if s == nil || len(s.held) == 0 {
		return plan.Balance(v, nil)
	}
	return plan.HeldBalance(v, s.held)
}

// weighed returns the sizes for the planner, or nil before the first measurement.
func (m *Member) weighed() *Sizes {
	if m.cfg.WeighEvery > 0 {
		return m.Sizes(m.cfg.WeighEvery / 2)
	}
	return m.Sizes(time.Second)
}

// weights returns the weights of all partitions, or nil before the first measurement.
func (m *Member) weights() []float64 {
	if s := m.weighed(); s != nil {
		return s.loads.Weights()
	}
	return nil
}

// loads returns the loads of all stripes, or nil before the first measurement.
func (m *Member) loads() *plan.Loads {
	if s := m.weighed(); s != nil {
		return s.loads
	}
	return nil
}

// sizing holds this node's write rates and its cache of the cluster's sizes.
type sizing struct {
	writes writeRates // has its own mutex
	mu     struct {
		sync.Mutex
		last      *Sizes        // nil before the first measurement
		refreshed chan struct{} // closed when the running refresh ends; nil if none is running
	}
}

// Sizes returns the cached sizes, or nil before the first measurement. If they are older than maxAge, it
// starts a refresh without waiting for it.
func (m *Member) Sizes(maxAge time.Duration) *Sizes {
	last, _ := m.refreshSizes(maxAge)
	return last
}

// FreshSizes is like Sizes, but waits for the refresh until ctx is done.
func (m *Member) FreshSizes(ctx context.Context, maxAge time.Duration) *Sizes {
	last, refreshed := m.refreshSizes(maxAge)
	if refreshed == nil {
		return last
	}
	select {
	case <-refreshed:
	case <-ctx.Done():
	}
	m.sizes.mu.Lock()
	defer m.sizes.mu.Unlock()
	return m.sizes.mu.last
}

// refreshSizes starts a refresh if necessary. refreshed is nil if there is nothing to wait for.
func (m *Member) refreshSizes(maxAge time.Duration) (last *Sizes, refreshed <-chan struct{}) {
	s := &m.sizes
	s.mu.Lock()
	defer s.mu.Unlock()
	fresh := s.mu.last != nil && time.Since(s.mu.last.At) < maxAge
	if fresh || m.runCtx.Err() != nil || m.control.View().Cluster.ClusterID == "" {
		return s.mu.last, nil
	}
	if s.mu.refreshed == nil {
		done := make(chan struct{})
		s.mu.refreshed = done
		before := s.mu.last
		m.pending.Go(func() {
			defer close(done)
			now := m.collectSizes(before)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.mu.last, s.mu.refreshed = now, nil
		})
	}
	return s.mu.last, s.mu.refreshed
}

func (m *Member) collectSizes(before *Sizes) *Sizes {
	ctx, cancel := context.WithTimeout(m.runCtx, sizesTimeout)
	defer cancel()
	v := m.control.View()
	reports, memory := map[string][]stripeUsage{}, map[string]plan.Memory{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, x := range v.Members {
		wg.Go(func() {
			if x.Name != m.cfg.Self.Name && !m.seemsAlive(x.Name) {
				return
			}
			response, err := m.callMember(ctx, x.Name, methodSizes, m.serveSizes, nil)
			usage, derr := decodeUsage(response, len(v.Owners))
			if err = errors.Join(err, derr); err != nil {
				m.log.Debug("a member does not say what its partitions hold", "member", x.Name, "error", err)
				return
			}
			used, err := m.fetchMemory(ctx, v, x.Name)
			mu.Lock()
			defer mu.Unlock()
			reports[x.Name] = usage
			if err == nil {
				memory[x.Name] = memoryOf(v, x.Name, used, usage)
			}
		})
	}
	wg.Wait()
	s := sumUsage(v, reports, before, m.cfg.StripeFrom)
	s.room = plan.NewRoom(v, s.held, m.cfg.StripeFrom, memory, cmp.Or(before, s).room)
	return s
}
