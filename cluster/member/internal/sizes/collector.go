// Package sizes collects the members' reports on demand, and caches the sizes of the partitions and the members'
// memory. The leader uses them for placement, and status output shows them. An unresponsive member does not block
// planning: its partitions get the sizes that other owners report, or their previous sizes.
package sizes

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/member/internal/report"
	"github.com/kvcluster/kvcluster/cluster/member/internal/tasks"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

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

// Deps holds the settings and dependencies of a Collector. member.Config documents the settings.
type Deps struct {
	WeighEvery time.Duration
	StripeFrom uint64
	Peers      *peers.Directory
	Reporter   *report.Reporter
	Background *tasks.Background
	Log        *slog.Logger
}

// Collector caches the latest Measurement. It is safe for concurrent use, and only Fresh blocks.
type Collector struct {
	deps Deps
	mu   struct {
		sync.Mutex
		latest    *Measurement  // nil before the first
		refreshed chan struct{} // closed when the running refresh ends; nil if none is running
	}
}

// New returns a Collector without a measurement.
func New(deps Deps) *Collector { return &Collector{deps: deps} }

// Cached returns the latest measurement, or nil. If that is older than maxAge, it starts a refresh.
func (c *Collector) Cached(maxAge time.Duration) *Measurement {
	latest, _ := c.refresh(maxAge)
	return latest
}

// Fresh is like Cached, but waits for the refresh until ctx is done.
func (c *Collector) Fresh(ctx context.Context, maxAge time.Duration) *Measurement {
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

// Balance implements member.Member.Balance.
func (c *Collector) Balance(maxAge time.Duration) float64 {
	v := plan.WithoutVacated(c.deps.Peers.View(), c.deps.Peers.Available)
	m := c.Cached(maxAge)
	if m == nil || len(m.held) == 0 {
		return plan.Balance(v, nil)
	}
	return plan.HeldBalance(v, m.held)
}

// Weights returns the weights of all partitions, or nil before the first measurement.
func (c *Collector) Weights() []float64 {
	if loads := c.Loads(); loads != nil {
		return loads.Weights()
	}
	return nil
}

// Loads returns the loads of all stripes, or nil before the first measurement.
func (c *Collector) Loads() *plan.Loads {
	if m := c.Cached(cmp.Or(c.deps.WeighEvery/2, time.Second)); m != nil {
		return m.loads
	}
	return nil
}

// Headroom returns the members' memory for the planner. It knows no member if there is no recent measurement.
func (c *Collector) Headroom() *plan.Headroom {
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
func (c *Collector) refresh(maxAge time.Duration) (latest *Measurement, refreshed <-chan struct{}) {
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

func (c *Collector) publish(m *Measurement) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.latest = m
	close(c.mu.refreshed)
	c.mu.refreshed = nil
}

func (c *Collector) measure(ctx context.Context, previous *Measurement) *Measurement {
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
		decoded, err := report.DecodeStripes(r.Stripes, len(v.Owners))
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
	m := combine(v, stripes, previous, c.deps.StripeFrom)
	m.memory = plan.NewHeadroom(v, m.held, c.deps.StripeFrom, memory, previousMemory)
	return m
}

func (c *Collector) fetchReports(ctx context.Context, names []string) map[string]report.Report {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return peers.AskAll(names, func(name string) (report.Report, error) {
		r, err := c.deps.Reporter.FetchWithStripes(ctx, name)
		if err != nil {
			c.deps.Log.Debug("cannot fetch a member's report", "member", name, "error", err)
		}
		return r, err
	})
}
