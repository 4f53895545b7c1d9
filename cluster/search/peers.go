package search

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// costDecay is the time in which a peer's latency estimate halves. The decay ensures that a slow
	// owner is eventually tried again.
	costDecay = time.Second
	// probeAfter is the minimum interval between RPCs to a peer that seems dead. Such a peer is tried
	// only when no other owner is left.
	probeAfter = time.Second
	// The hedge budget earns one hedge per callsPerHedge regular RPCs and holds at most maxHedgeBurst.
	// Without it, hedging would double the load when all owners are slow.
	callsPerHedge = 10
	maxHedgeBurst = 20
	// maxHedgeDebt covers the hedges of all reads that can be in flight when hedging stops.
	maxHedgeDebt = callsPerHedge * 512
	// latencySamples is the number of recent latencies from which the percentile is computed.
	latencySamples = 256
)

// peer tracks another node's load and latency, for owner selection.
type peer struct {
	name     string       // immutable
	inFlight atomic.Int64 // number of outstanding RPCs
	mu       struct {
		sync.Mutex
		cost   float64   // latency estimate in ns; rises immediately and falls slowly
		at     time.Time // when cost was last updated
		probed time.Time // when probe last returned true
	}
}

// peer returns the record for a node, creating it if necessary.
func (s *Search) peer(name string) *peer {
	if p, ok := s.peers.Load(name); ok {
		return p.(*peer)
	}
	p, _ := s.peers.LoadOrStore(name, &peer{name: name})
	return p.(*peer)
}

func (s *Search) dropRemovedPeers(v *state.View) {
	for name := range s.peers.Range {
		if _, member := v.Member(name.(string)); !member {
			s.peers.Delete(name)
		}
	}
}

// note records an RPC's latency. For a cancelled RPC, took is the time until cancellation.
func (p *peer) note(took time.Duration, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.cost = max(float64(took), 0.9*p.costLocked(now)+0.1*float64(took))
	p.mu.at = now
}

func (p *peer) costLocked(now time.Time) float64 {
	return p.mu.cost * math.Exp2(-float64(now.Sub(p.mu.at))/float64(costDecay))
}

// price ranks owners: the expected latency times the number of RPCs in flight, including the new one.
func (p *peer) price(now time.Time) float64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return (p.costLocked(now) + float64(50*time.Microsecond)) * float64(1+p.inFlight.Load())
}

// probe reports whether a peer that seems dead may be tried now, and records the attempt if so.
func (p *peer) probe(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.mu.probed) < probeAfter {
		return false
	}
	p.mu.probed = now
	return true
}

// pacer decides when to hedge. It is safe for concurrent use.
//
// A hedge beyond the budget is free if it wins, so all reads can leave a frozen owner. If it loses, as when all
// owners are slow, it becomes a debt. No RPC is hedged while that debt exceeds a burst.
type pacer struct {
	fixed    time.Duration // Config.Hedge; immutable
	deadline time.Duration // Config.Deadline; immutable
	p95      atomic.Int64  // 95th percentile of mu.last in ns, recomputed every 32 samples
	credit   atomic.Int64  // hedge budget, in RPCs; a hedge costs callsPerHedge

	mu struct {
		sync.Mutex
		last []time.Duration // ring buffer of recent latencies
		next int             // position to overwrite once last is full
		n    int             // total number of samples
	}
}

func newPacer(fixed, deadline time.Duration) *pacer {
	p := &pacer{fixed: fixed, deadline: deadline}
	p.p95.Store(int64(deadline / 4)) // initial value, until there are samples
	p.credit.Store(callsPerHedge * maxHedgeBurst)
	return p
}

// note records the latency of a successful RPC.
func (p *pacer) note(took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.last) < latencySamples {
		p.mu.last = append(p.mu.last, took)
	} else {
		p.mu.last[p.mu.next] = took
		p.mu.next = (p.mu.next + 1) % latencySamples
	}
	p.mu.n++
	if p.mu.n%32 == 0 {
		sorted := slices.Clone(p.mu.last)
		slices.Sort(sorted)
		p.p95.Store(int64(sorted[len(sorted)*95/100]))
	}
}

// delay returns how long to wait before hedging. When the budget is exhausted, that is half of the
// deadline. Callers call earn for each regular RPC and spend for each hedge.
func (p *pacer) delay() time.Duration {
	switch {
	case p.fixed < 0 || p.credit.Load() < callsPerHedge:
		return p.deadline / 2
	case p.fixed > 0:
		return min(p.fixed, p.deadline/2)
	}
	return min(max(time.Duration(p.p95.Load()), time.Millisecond), p.deadline/2)
}

func (p *pacer) earn() {
	if p.credit.Load() < callsPerHedge*maxHedgeBurst {
		p.credit.Add(1)
	}
}

// spend reports whether the budget has covered a hedge.
func (p *pacer) spend() (paid bool) {
	paid = p.credit.Load() >= callsPerHedge
	if paid {
		p.credit.Add(-callsPerHedge)
	}
	return paid
}

// owe records hedges beyond the budget that have lost. The debt is bounded, so that it does not outlast an overload.
func (p *pacer) owe(hedges int) {
	if p.credit.Load() > -maxHedgeDebt {
		p.credit.Add(-callsPerHedge * int64(hedges))
	}
}

func (p *pacer) mayHedge() bool { return p.credit.Load() > -callsPerHedge*maxHedgeBurst }
