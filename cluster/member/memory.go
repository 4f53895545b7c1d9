package member

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// memoryGauge measures this node's memory, and says how much is free for transfers and snapshots. It is safe for concurrent use.
type memoryGauge struct {
	process budget.Process                 // nil = no budget
	sampler atomic.Pointer[stream.Manager] // nil before Attach
}

// newMemoryGauge returns the memoryGauge of a process, which may be nil.
func newMemoryGauge(process budget.Process) *memoryGauge { return &memoryGauge{process: process} }

// Attach sets the component that samples the memory periodically.
func (g *memoryGauge) Attach(sampler *stream.Manager) { g.sampler.Store(sampler) }

// Latest returns the latest periodic sample. sampled is false while the node is starting.
func (g *memoryGauge) Latest() (u budget.Usage, sampled bool) {
	sampler := g.sampler.Load()
	if sampler == nil {
		return u, false
	}
	u = sampler.Usage()
	return u, g.process == nil || u != budget.Usage{}
}

// measure returns the process's memory now. Unlike Latest, it is valid during startup and shutdown.
func (g *memoryGauge) measure() (u budget.Usage) {
	if g.process != nil {
		u.Budget, u.Needed = g.process.Memory()
	}
	return u
}

// Free returns the bytes that the node can allocate before it drops blocks.
func (g *memoryGauge) Free() int64 { return freeIn(g.measure()) }

// FreeUntilTight returns the bytes that a node with a budget can allocate before it gives up its caches.
func (g *memoryGauge) FreeUntilTight() int64 {
	u := g.measure()
	return int64(budget.TightUtilization*float64(u.Usable())) - int64(u.Needed)
}

// FreeForBuffers implements buffers.Pool.Free. The garbage collector needs half as much again as a buffer.
func (g *memoryGauge) FreeForBuffers() int64 {
	u, _ := g.Latest()
	if u.Budget == 0 { // adoptions may begin before the first sample
		u = g.measure()
	}
	return freeIn(u) / 3 * 2
}

// FreeForSnapshot adds half of the reserve above Usage.Usable, so that a full node can write a snapshot, and keep
// all of it after a restart.
func (g *memoryGauge) FreeForSnapshot() int64 {
	u := g.measure()
	return freeIn(u) + int64(u.Budget-u.Usable())/2
}

func freeIn(u budget.Usage) int64 {
	if u.Budget == 0 {
		return math.MaxInt64
	}
	return int64(u.Usable()) - int64(u.Needed)
}

const (
	// minPollInterval is the least time between two polls.
	minPollInterval = 250 * time.Millisecond
	// pollValid is how long the result of a poll holds.
	pollValid = 3 * time.Second
)

// ownersMemory polls the memory of the other owners, while this node loads dumps or waits to request dropped blocks.
// It is safe for concurrent use.
type ownersMemory struct {
	peers    *peers.Directory
	reporter *reporter
	wanted   chan struct{} // holds one request for a poll
	latest   atomic.Pointer[memoryPoll]
}

type memoryPoll struct {
	began    time.Time
	usages   []budget.Usage
	complete bool // every live owner responded
}

// newOwnersMemory returns an ownersMemory that knows nothing until Run.
func newOwnersMemory(directory *peers.Directory, reports *reporter) *ownersMemory {
	return &ownersMemory{peers: directory, reporter: reports, wanted: make(chan struct{}, 1)}
}

// Usage implements stream.Deps.OwnersUsage. Each call requests a poll.
func (o *ownersMemory) Usage() (_ []budget.Usage, known bool) {
	select {
	case o.wanted <- struct{}{}:
	default:
	}
	if p := o.latest.Load(); p != nil && time.Since(p.began) < pollValid {
		return p.usages, p.complete
	}
	return nil, false
}

// Run makes the requested polls until ctx is done.
func (o *ownersMemory) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-o.wanted:
		}
		o.latest.Store(o.poll(ctx, o.peers.View()))
		transport.Sleep(ctx, minPollInterval)
	}
}

func (o *ownersMemory) poll(ctx context.Context, v *state.View) *memoryPoll {
	ctx, cancel := context.WithTimeout(ctx, pollValid/2)
	defer cancel()
	var names []string
	for _, m := range o.peers.Others() {
		if o.peers.Alive(m.Name) && !m.Quarantine.Isolated() && receivesFrames(v, m.Name) {
			names = append(names, m.Name)
		}
	}
	p := &memoryPoll{began: time.Now()}
	reports := peers.AskAll(names, func(name string) (memberReport, error) { return o.reporter.Fetch(ctx, name) })
	for _, name := range names {
		p.usages = append(p.usages, reports[name].Memory)
	}
	p.complete = len(reports) == len(names)
	return p
}

func receivesFrames(v *state.View, name string) bool {
	for p := range v.Owners {
		if v.Received(uint32(p), name) != 0 {
			return true
		}
	}
	return false
}

// A full node does not drop blocks itself (rule N8). It asks its feeders, the ingest nodes that write to it, for the
// sizes of their ranks' caches, and then tells them a limit for each cache. The translators drop the blocks, so that
// they stay consistent with the owners. The other owners of a partition lose the same blocks.
//
// A request is a little-endian argument of 64 bits, followed by a partitionSet.

const (
	methodCacheSizes  = "ingest.cache_sizes"  // the response has each rank's blocks in 64 bits
	methodLimitCaches = "ingest.limit_caches" // the argument is in blocks
	// These are the same for dead workers.
	methodDeadSizes = "ingest.dead_cache_sizes"
	methodLimitDead = "ingest.limit_dead_caches"
	// feederTimeout limits one request. A slower feeder still drops its blocks.
	feederTimeout = time.Second
)

var errShed = errors.New("malformed request to drop blocks")

// partitionSet is a bitmap.
type partitionSet []byte

func (s partitionSet) has(p indexer.PartitionID) bool {
	return int(p/8) < len(s) && s[p/8]>>(p%8)&1 != 0
}

func parseShed(req []byte, partitions int) (arg uint64, set partitionSet, err error) {
	if len(req) != 8+(partitions+7)/8 {
		return 0, nil, fmt.Errorf("%w: %d bytes", errShed, len(req))
	}
	return binary.LittleEndian.Uint64(req), bytes.Clone(req[8:]), nil
}

// memoryLimiter is both ends of these RPCs, which keep a member within its budget (docs/cluster.md).
// It is safe for concurrent use.
type memoryLimiter struct {
	peers  *peers.Directory
	ingest *stream.Manager
	index  indexer.Index
	log    *slog.Logger
}

// newMemoryLimiter returns a memoryLimiter that drops blocks when other owners request it.
func newMemoryLimiter(directory *peers.Directory, manager *stream.Manager, index indexer.Index, log *slog.Logger) *memoryLimiter {
	l := &memoryLimiter{peers: directory, ingest: manager, index: index, log: log}
	l.serveCaches(methodCacheSizes, methodLimitCaches, manager.CacheSizes, manager.LimitCaches)
	l.serveCaches(methodDeadSizes, methodLimitDead, manager.DeadCacheSizes, manager.LimitDeadCaches)
	return l
}

// Run has blocks dropped whenever this node exceeds its budget or its index's limit, until ctx is done.
func (l *memoryLimiter) Run(ctx context.Context) error {
	l.ingest.KeepBudget(ctx, l.index, l.dropExcess)
	return nil
}

func (l *memoryLimiter) dropExcess(ctx context.Context, e budget.Excess) {
	v := l.peers.View()
	feeders := l.feeders(v, e.OfProcess)
	withDead := feeders
	if !slices.ContainsFunc(v.Catalog.Workers(), hasDeadRank) { // a slow feeder would delay each further request
		withDead = nil
	}
	e.Free(l.caches(ctx, feeders, methodCacheSizes, methodLimitCaches), l.caches(ctx, withDead, methodDeadSizes, methodLimitDead))
}

func hasDeadRank(w catalog.Worker) bool {
	return slices.ContainsFunc(w.Ranks, func(r catalog.Rank) bool { return r.Condition == catalog.Dead })
}

// caches returns the feeders' ranks that a pair of methods reaches.
func (l *memoryLimiter) caches(ctx context.Context, feeders map[string]partitionSet, sizesMethod, limitMethod string) budget.Caches {
	return budget.Caches{
		Sizes: func() []uint64 { return l.askFeeders(ctx, feeders, sizesMethod, 0) },
		Limit: func(blocks uint64) { l.askFeeders(ctx, feeders, limitMethod, blocks) },
	}
}

// feeders returns the partitions that each live ingest node writes to this node. With translators, this node's own
// entry has all partitions.
func (l *memoryLimiter) feeders(v *state.View, translators bool) map[string]partitionSet {
	self := l.peers.Self()
	stripes := map[string]shard.StripeSet{}
	for _, m := range v.Members {
		for stripe, sources := range v.Workload(m.Name).ByStripe {
			if sources > 0 {
				stripes[m.Name] |= shard.Stripe(stripe).Set()
			}
		}
	}
	out := map[string]partitionSet{}
	for name := range stripes {
		if name != self && !l.peers.Alive(name) {
			continue
		}
		set := make(partitionSet, (len(v.Owners)+7)/8)
		for p := range v.Owners {
			if translators && name == self || v.Received(uint32(p), self)&stripes[name] != 0 {
				set[p/8] |= 1 << (p % 8)
			}
		}
		out[name] = set
	}
	return out
}

// askFeeders sends one request to each feeder, and returns the numbers in all responses.
func (l *memoryLimiter) askFeeders(ctx context.Context, feeders map[string]partitionSet, method string, arg uint64) (numbers []uint64) {
	ctx, cancel := context.WithTimeout(ctx, feederTimeout)
	defer cancel()
	responses := peers.AskAll(slices.Collect(maps.Keys(feeders)), func(name string) ([]byte, error) {
		req := binary.LittleEndian.AppendUint64(nil, arg)
		req = append(req, feeders[name]...)
		response, err := l.peers.Call(ctx, name, method, req)
		if err != nil {
			l.log.Debug("cannot ask an ingest node to drop blocks; retrying", "reader", name, "error", err)
		}
		return response, err
	})
	for _, response := range responses {
		for ; len(response) >= 8; response = response[8:] {
			numbers = append(numbers, binary.LittleEndian.Uint64(response))
		}
	}
	return numbers
}

// partitionFilter selects partitions.
type partitionFilter = func(indexer.PartitionID) bool

// serveCaches registers the other end of memoryLimiter.caches.
func (l *memoryLimiter) serveCaches(
	sizesMethod, limitMethod string,
	sizes func(context.Context, partitionFilter) []uint64,
	limit func(context.Context, uint64, partitionFilter),
) {
	l.peers.Handle(sizesMethod, func(ctx context.Context, _ string, req []byte) ([]byte, error) {
		_, set, err := parseShed(req, len(l.peers.View().Owners))
		if err != nil {
			return nil, err
		}
		return binary.Append(nil, binary.LittleEndian, sizes(ctx, set.has))
	})
	l.peers.Handle(limitMethod, func(ctx context.Context, _ string, req []byte) ([]byte, error) {
		blocks, set, err := parseShed(req, len(l.peers.View().Owners))
		if err == nil {
			limit(ctx, blocks, set.has)
		}
		return nil, err
	})
}
