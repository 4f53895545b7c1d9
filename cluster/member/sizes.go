package member

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard"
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

	held   plan.ByStripe // the per-stripe sizes behind Partitions
	loads  *plan.Loads   // held and the write rates, for the planner
	memory *plan.Headroom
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

// FreshSizes returns the sizes, or nil before the first measurement. If they are older than maxAge, it waits for a
// refresh until ctx is done.
func (m *Member) FreshSizes(ctx context.Context, maxAge time.Duration) *Sizes {
	return m.sizes.Fresh(ctx, maxAge)
}

// Shortfalls returns plan.Shortfalls. A measurement older than maxAge is refreshed in the background.
func (m *Member) Shortfalls(maxAge time.Duration) (now uint64, without map[string]uint64) {
	if x := m.sizes.Cached(maxAge); x != nil {
		return m.control.Shortfalls(x.memory)
	}
	return 0, nil
}

func (s *Sizes) isRecent() bool { return time.Since(s.At) <= memoryValid }

// holdings is the part of a member's report that describes its replicas.
type holdings struct {
	stripes []stripeUsage
	inSync  bool // see memberReport
}

// combineReports sums the stripes of the members that responded. previous may be nil.
func combineReports(v *state.View, reports map[string]holdings, previous *Sizes, stripeFrom uint64) *Sizes {
	out := &Sizes{
		At:         time.Now(),
		Members:    map[string][]uint64{},
		Partitions: make([]uint64, len(v.Owners)),
		held:       plan.ByStripe{},
	}
	rates := plan.ByStripe{}
	for name, r := range reports {
		out.Members[name] = make([]uint64, len(v.Owners))
		for _, stripe := range r.stripes {
			p, s := stripe.Key.Split()
			out.Members[name][p] += stripe.Held
			if stripe.Rate > 0 {
				rates.Of(p)[s] += stripe.Rate
			}
			if stripe.Held > 0 && v.Owned(p, name).Has(s) {
				out.held.Of(p)[s] = max(out.held.Of(p)[s], stripe.Held)
			}
		}
	}
	if previous != nil {
		out.keepUnconfirmed(v, reports, previous)
	}
	for p, held := range out.held {
		for _, n := range held {
			out.Partitions[p] += n
		}
	}
	out.loads = plan.NewLoads(len(v.Owners), out.held, rates, stripeFrom)
	return out
}

// keepUnconfirmed keeps stripes from shrinking while an owner's report is missing and no other owner is in sync.
// A replica that is out of sync may lack whole workers.
func (s *Sizes) keepUnconfirmed(v *state.View, reports map[string]holdings, previous *Sizes) {
	for p, before := range previous.held {
		var reported, missing, inSync shard.StripeSet
		for _, owner := range v.Owners[p] {
			r, responded := reports[owner.Name]
			if !responded {
				missing |= owner.Stripes()
				continue
			}
			reported |= owner.Stripes()
			if r.inSync {
				inSync |= owner.Stripes()
			}
		}
		confirmed := inSync | reported&^missing
		for stripe := range (shard.AllStripes &^ confirmed).All() {
			s.held.Of(p)[stripe] = max(s.held.Of(p)[stripe], before[stripe])
		}
	}
}

// memoryOf relates a member's memory to its blocks.
func memoryOf(v *state.View, name string, u budget.Usage, h holdings) plan.Memory {
	out := plan.Memory{Usage: u, OutOfSync: !h.inSync}
	for _, stripe := range h.stripes {
		out.Blocks += stripe.Held
		if p, s := stripe.Key.Split(); !v.Received(p, name).Has(s) {
			out.Former += stripe.Held
		}
	}
	return out
}

const (
	// reportTimeout limits the wait for an unresponsive member.
	reportTimeout = 2 * time.Second
	// memoryEvery is the interval at which the leader measures memory.
	memoryEvery = 4 * time.Second
	// urgentMemoryEvery replaces it while a member is more than half full.
	urgentMemoryEvery = time.Second
	// newMemberEvery replaces it while plan.Headroom.Awaits a member.
	newMemberEvery = urgentMemoryEvery / 4
	// memoryValid excludes a measurement from before this node became the leader.
	memoryValid = 2 * (memoryEvery + reportTimeout)
)

// sizeCollectorDeps holds the settings and dependencies of a sizeCollector. Config documents the settings.
type sizeCollectorDeps struct {
	WeighEvery time.Duration
	StripeFrom uint64
	Peers      *peers.Directory
	Reporter   *reporter
	Background *backgroundWork
	Log        *slog.Logger
}

// sizeCollector collects the members' reports on demand, and caches the latest Sizes. The leader uses them for
// placement, and status output shows them. An unresponsive member does not block planning: its partitions get the
// sizes that other owners report, or their previous sizes. The collector is safe for concurrent use, and only Fresh blocks.
type sizeCollector struct {
	deps sizeCollectorDeps
	mu   struct {
		sync.Mutex
		latest    *Sizes        // nil before the first
		refreshed chan struct{} // closed when the running refresh ends; nil if none is running
	}
}

// newSizeCollector returns a sizeCollector without a measurement.
func newSizeCollector(deps sizeCollectorDeps) *sizeCollector { return &sizeCollector{deps: deps} }

// Cached returns the latest measurement, or nil. If that is older than maxAge, it starts a refresh.
func (c *sizeCollector) Cached(maxAge time.Duration) *Sizes {
	latest, _ := c.refresh(maxAge)
	return latest
}

// Fresh is like Cached, but waits for the refresh until ctx is done.
func (c *sizeCollector) Fresh(ctx context.Context, maxAge time.Duration) *Sizes {
	latest, refreshed := c.refresh(maxAge)
	if refreshed == nil {
		return latest
	}
	select {
	case <-refreshed:
	case <-ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.latest
}

// Balance implements Member.Balance.
func (c *sizeCollector) Balance(maxAge time.Duration) float64 {
	v := plan.WithoutVacated(c.deps.Peers.View(), c.deps.Peers.Available)
	m := c.Cached(maxAge)
	if m == nil || len(m.held) == 0 {
		return plan.Balance(v, nil)
	}
	return plan.HeldBalance(v, m.held)
}

// Weights returns the weights of all partitions, or nil before the first measurement.
func (c *sizeCollector) Weights() []float64 {
	if loads := c.Loads(); loads != nil {
		return loads.Weights()
	}
	return nil
}

// Loads returns the loads of all stripes, or nil before the first measurement.
func (c *sizeCollector) Loads() *plan.Loads {
	if m := c.Cached(cmp.Or(c.deps.WeighEvery/2, time.Second)); m != nil {
		return m.loads
	}
	return nil
}

// Headroom returns the members' memory for the planner. It knows no member if there is no recent measurement.
func (c *sizeCollector) Headroom() *plan.Headroom {
	m := c.Cached(memoryEvery)
	if m == nil || !m.isRecent() {
		return &plan.Headroom{}
	}
	v := c.deps.Peers.View()
	unmeasured := func(x state.Member) bool { return m.memory.Awaits(x.Name, v) && c.deps.Peers.Available(x.Name) }
	switch {
	case slices.ContainsFunc(v.Members, unmeasured):
		c.refresh(newMemberEvery)
	case m.memory.Utilization() > 0.5:
		c.refresh(urgentMemoryEvery)
	}
	return m.memory
}

// refresh starts a refresh if necessary. refreshed is nil if there is nothing to wait for.
func (c *sizeCollector) refresh(maxAge time.Duration) (latest *Sizes, refreshed <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	previous := c.mu.latest
	fresh := previous != nil && time.Since(previous.At) < maxAge
	stopped := c.deps.Background.Context().Err() != nil
	if fresh || stopped || c.deps.Peers.View().Cluster.ClusterID == "" {
		return previous, nil
	}
	if c.mu.refreshed == nil {
		c.mu.refreshed = make(chan struct{})
		c.deps.Background.Go(func(ctx context.Context) { c.publish(c.measure(ctx, previous)) })
	}
	return previous, c.mu.refreshed
}

func (c *sizeCollector) publish(m *Sizes) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.latest = m
	close(c.mu.refreshed)
	c.mu.refreshed = nil
}

func (c *sizeCollector) measure(ctx context.Context, previous *Sizes) *Sizes {
	v := c.deps.Peers.View()
	stripes := map[string]holdings{}
	memory := map[string]plan.Memory{}
	var asked []string
	for _, m := range v.Members {
		if m.Name == c.deps.Peers.Self() || c.deps.Peers.Available(m.Name) {
			asked = append(asked, m.Name)
		} else {
			memory[m.Name] = plan.Memory{Skipped: true}
		}
	}
	for name, r := range c.fetchReports(ctx, asked) {
		decoded, err := decodeStripes(r.Stripes, len(v.Owners))
		if err != nil {
			c.deps.Log.Debug("ignoring a member's report", "member", name, "error", err)
			continue
		}
		stripes[name] = holdings{decoded, r.InSync}
		if !r.Unmeasured {
			memory[name] = memoryOf(v, name, r.Memory, stripes[name])
		}
	}
	var previousMemory *plan.Headroom
	if previous != nil && previous.isRecent() { // an old one would make a silent owner seem measured
		previousMemory = previous.memory
	}
	m := combineReports(v, stripes, previous, c.deps.StripeFrom)
	m.memory = plan.NewHeadroom(v, m.held, c.deps.StripeFrom, memory, previousMemory)
	return m
}

func (c *sizeCollector) fetchReports(ctx context.Context, names []string) map[string]memberReport {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return peers.AskAll(names, func(name string) (memberReport, error) {
		r, err := c.deps.Reporter.FetchWithStripes(ctx, name)
		if err != nil {
			c.deps.Log.Debug("cannot fetch a member's report", "member", name, "error", err)
		}
		return r, err
	})
}
