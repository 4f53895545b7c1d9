// Package memory keeps a member within its memory budget (docs/memory.md). A Gauge says how much is free for transfers
// and snapshots, a Limiter has blocks dropped when nothing is, and Owners follows the memory of the other members.
package memory

import (
	"math"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

// Gauge measures this node's memory. It is safe for concurrent use.
type Gauge struct {
	process budget.Process                 // nil = no budget
	sampler atomic.Pointer[stream.Manager] // nil before Attach
}

// NewGauge returns the Gauge of a process, which may be nil.
func NewGauge(process budget.Process) *Gauge { return &Gauge{process: process} }

// Attach sets the component that samples the memory periodically.
func (g *Gauge) Attach(sampler *stream.Manager) { g.sampler.Store(sampler) }

// Latest returns the latest periodic sample. sampled is false while the node is starting.
func (g *Gauge) Latest() (u budget.Usage, sampled bool) {
	sampler := g.sampler.Load()
	if sampler == nil {
		return u, false
	}
	u = sampler.Usage()
	return u, g.process == nil || u != budget.Usage{}
}

// measure returns the process's memory now. Unlike Latest, it is valid during startup and shutdown.
func (g *Gauge) measure() (u budget.Usage) {
	if g.process != nil {
		u.Budget, u.Needed = g.process.Memory()
	}
	return u
}

// Free returns the bytes that the node can allocate before it drops blocks.
func (g *Gauge) Free() int64 { return freeIn(g.measure()) }

// FreeUntilTight returns the bytes that a node with a budget can allocate before it gives up its caches.
func (g *Gauge) FreeUntilTight() int64 {
	u := g.measure()
	return int64(budget.TightUtilization*float64(u.Usable())) - int64(u.Needed)
}

// FreeForBuffers implements buffers.Pool.Free. The garbage collector needs half as much again as a buffer.
func (g *Gauge) FreeForBuffers() int64 {
	u, _ := g.Latest()
	if u.Budget == 0 { // adoptions may begin before the first sample
		u = g.measure()
	}
	return freeIn(u) / 3 * 2
}

// FreeForSnapshot adds half of the reserve above Usage.Usable, so that a full node can write a snapshot, and keep
// all of it after a restart.
func (g *Gauge) FreeForSnapshot() int64 {
	u := g.measure()
	return freeIn(u) + int64(u.Budget-u.Usable())/2
}

func freeIn(u budget.Usage) int64 {
	if u.Budget == 0 {
		return math.MaxInt64
	}
	return int64(u.Usable()) - int64(u.Needed)
}
