package stream

import (
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/losses"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// visitBlocks bounds the work of visitSlots on a loop. After changing slots with that many blocks in all, the loop
	// reads its sockets before it continues.
	visitBlocks = 1 << 20
	// visitTimeout limits the wait of visitSlots for the loops.
	visitTimeout = 5 * time.Second
	// commitSpreads is how much later than this node the other members may apply a Raft command.
	commitSpreads = 50 * time.Millisecond
	// doubtPoll is how often limitCaches retries a slot whose drop waits for its doubt; see awaitsMemoryDoubt.
	doubtPoll = 10 * time.Millisecond
)

// Usage returns the node's memory as KeepBudget last measured it.
func (m *Manager) Usage() budget.Usage { return *m.usage.Load() }

// KeepBudget keeps the node within Config.Process's budget and the index's limit, until ctx is done (rule N8).
//
// Only a slot's ingest node may remove its blocks. When the index is too large, KeepBudget therefore calls drop, which
// must make all ingest nodes that feed the index drop blocks. drop is nil if this node is the only one.
func (m *Manager) KeepBudget(ctx context.Context, index indexer.Index, drop func(context.Context, budget.Excess)) {
	if drop == nil {
		drop = func(ctx context.Context, e budget.Excess) {
			e.Free(m.caches(ctx, anyRank), m.caches(ctx, deadRank))
		}
	}
	k := budget.Keeper{
		Process:    m.cfg.Process,
		IndexLimit: m.cfg.IndexLimit,
		Index:      index.Stats,
		Ingest:     m.translatorBytes,
		Publish:    m.setUsage,
		Economize:  m.economize,
		Drop:       m.logFirst(drop),
	}
	k.Run(ctx)
}

// logFirst wraps drop, so that the first call after losses.ReportedFor without one logs a warning.
func (m *Manager) logFirst(drop func(context.Context, budget.Excess)) func(context.Context, budget.Excess) {
	var latest time.Time
	return func(ctx context.Context, e budget.Excess) {
		if u := m.Usage(); time.Since(latest) >= losses.ReportedFor {
			m.deps.Logger.Warn("the node is full and drops blocks, which lowers scores; "+
				"raise its memory or add nodes (kvcluster status estimates the need)",
				"budget_bytes", u.Budget, "needed_bytes", u.Needed, "index_bytes", u.Index, "index_limit_bytes", u.IndexLimit)
		}
		latest = time.Now()
		drop(ctx, e)
	}
}

// setUsage publishes a new measurement of the node's memory, and adapts the limits of the sockets, healing and orphans
// to it.
func (m *Manager) setUsage(u budget.Usage) {
	m.usage.Store(&u)
	m.network.LimitReadAhead(u.ForBacklog())
	m.healer.Follow(u)
	m.orphans.SetMax(u.ForCache(m.cfg.AllOrphanBytes))
	select {
	case m.usageMeasured <- struct{}{}:
	default:
	}
}

// translatorBytes returns the memory that the translators use, inside and outside the Go heap.
func (m *Manager) translatorBytes() uint64 {
	_, bytes := m.memory.Reserved()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.mu.entries {
		st := e.status.Load()
		for i := 0; st != nil && i < len(st.Ranks); i++ {
			bytes += st.Ranks[i].Translator.HeapBytes
		}
	}
	return bytes
}

// economize frees memory that healing and the translators can spare. KeepBudget tries this before it drops blocks.
func (m *Manager) economize(ctx context.Context) {
	m.healer.Economize()
	m.visitSlots(ctx, func(sl *slot) (changed bool) { return sl.Economize() })
	m.memory.Trim(math.MaxInt)
}

// CacheSizes returns the blocks that each rank has in the partitions for which in returns true (nil = all).
// It omits the ranks of a loop that does not respond in time.
func (m *Manager) CacheSizes(ctx context.Context, in func(indexer.PartitionID) bool) []uint64 {
	return m.cacheSizes(ctx, anyRank, in)
}

// DeadCacheSizes is CacheSizes for the ranks that are dead.
func (m *Manager) DeadCacheSizes(ctx context.Context, in func(indexer.PartitionID) bool) []uint64 {
	return m.cacheSizes(ctx, deadRank, in)
}

func anyRank(*slot) bool     { return true }
func deadRank(sl *slot) bool { return sl.Reg.Condition == catalog.Dead }

// caches lets package budget measure and limit the slots for which of returns true.
func (m *Manager) caches(ctx context.Context, of func(*slot) bool) budget.Caches {
	return budget.Caches{
		Sizes: func() []uint64 { return m.cacheSizes(ctx, of, nil) },
		Limit: func(blocks uint64) { m.limitCaches(ctx, of, blocks, nil) },
	}
}

func (m *Manager) cacheSizes(ctx context.Context, of func(*slot) bool, in func(indexer.PartitionID) bool) []uint64 {
	var mu sync.Mutex
	var sizes []uint64
	m.visitSlots(ctx, func(sl *slot) (changed bool) {
		if !of(sl) {
			return false
		}
		n := sl.Size(in)
		mu.Lock()
		defer mu.Unlock()
		sizes = append(sizes, n)
		return false
	})
	mu.Lock()
	defer mu.Unlock()
	return slices.Clone(sizes)
}

// LimitCaches makes each rank drop blocks until it has at most the given number in the partitions for which in returns
// true (nil = all). It waits a short time for the owners, so that the caller's next measurement shows the effect.
func (m *Manager) LimitCaches(ctx context.Context, blocks uint64, in func(indexer.PartitionID) bool) {
	m.limitCaches(ctx, anyRank, blocks, in)
}

// LimitDeadCaches is LimitCaches for the ranks that are dead.
func (m *Manager) LimitDeadCaches(ctx context.Context, blocks uint64, in func(indexer.PartitionID) bool) {
	m.limitCaches(ctx, deadRank, blocks, in)
}

func (m *Manager) limitCaches(ctx context.Context, of func(*slot) bool, blocks uint64, in func(indexer.PartitionID) bool) {
	var postponed sync.Map // of *slot
	var waiting atomic.Int64
	limit := func(sl *slot) (dropped bool) {
		size := sl.Size(in)
		if size > blocks && sl.awaitsMemoryDoubt() {
			postponed.Store(sl, true)
			waiting.Add(1)
			return false
		}
		return size > blocks && sl.shed(float64(size-blocks)/float64(size), in)
	}
	m.visitSlots(ctx, func(sl *slot) (changed bool) { return of(sl) && limit(sl) })

	// The node needs the memory even if its caller has stopped waiting.
	retrying, stop := context.WithTimeout(context.WithoutCancel(ctx), visitTimeout)
	defer stop()
	for waiting.Swap(0) > 0 && transport.Sleep(retrying, doubtPoll) == nil {
		m.visitSlots(retrying, func(sl *slot) (changed bool) {
			_, waits := postponed.LoadAndDelete(sl)
			return waits && limit(sl)
		})
	}

	ctx, cancel := context.WithTimeout(ctx, budget.LimitPeriod)
	defer cancel()
	_ = m.Flush(ctx) // an owner may be dead
}

// awaitsMemoryDoubt reports whether the slot must wait before it drops blocks. Frames reach the replicas sooner than a
// Raft command reaches the members, so an immediate drop would lower scores before any response could say why. The
// first call therefore proposes the doubt memory_limit. The result is true until the members have that doubt, but at
// most for budget.LimitPeriod.
//
// A slot whose blocks expire does not wait, because expiry is no loss. Nor does a pool, which states its own doubts.
func (sl *slot) awaitsMemoryDoubt() bool {
	l := sl.src.loop
	now := l.tl.Now()
	losesBlocks := sl.Phase == ingest.SlotActive && !sl.src.hand.phase.Buffers() && !sl.Expires && sl.pool == nil
	if losesBlocks && !sl.Doubts.Has(catalog.DoubtMemoryLimit) {
		sl.dropFrom = now.Add(budget.LimitPeriod)
		sl.Doubts.Set(catalog.DoubtMemoryLimit, true)
		sl.tickDoubts(now)
		// A drop raises the doubt anew, but evictions may make it needless.
		l.tl.AfterFunc(visitTimeout, func() { sl.Doubts.Withdraw(catalog.DoubtMemoryLimit) })
	}
	if spread := now.Add(commitSpreads); sl.Reg.Reported&catalog.DoubtMemoryLimit != 0 && spread.Before(sl.dropFrom) {
		sl.dropFrom = spread
	}
	return now.Before(sl.dropFrom)
}

// shed drops a share of the slot's blocks in the partitions for which in returns true, unless a handover has paused the
// stream.
func (sl *slot) shed(share float64, in func(indexer.PartitionID) bool) (dropped bool) {
	dropped = !sl.src.hand.phase.Buffers() && sl.Shed(share, in)
	if dropped { // a replay would not show the drop to a successor, so the doubt is proposed at once
		sl.tickDoubts(sl.src.loop.tl.Now())
	}
	return dropped
}

// visitSlots calls visit for every slot with a translator, on the slot's loop, and waits for the calls. If ctx or
// visitTimeout ends the wait, the loops still make the remaining calls.
func (m *Manager) visitSlots(ctx context.Context, visit func(*slot) (changed bool)) {
	ctx, cancel := context.WithTimeout(ctx, visitTimeout)
	defer cancel()
	done := m.postVisits(visit)
	for range m.loops {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

// postVisits starts visitSources on every loop. The returned channel receives a value from each loop that has finished.
func (m *Manager) postVisits(visit func(*slot) (changed bool)) <-chan struct{} {
	done := make(chan struct{}, len(m.loops))
	for _, l := range m.loops {
		l.tl.Post(func() { l.visitSources(slices.Sorted(maps.Keys(l.sources)), visit, done) })
	}
	return done
}

// visitSources calls visit for the slots of the sources with the given IDs. After visitBlocks it posts the remainder as
// a new task, so that the loop can read its sockets, unless the process is growing faster than it drops blocks.
func (l *loop) visitSources(ids []uint64, visit func(*slot) (changed bool), done chan<- struct{}) {
	for work := uint64(0); len(ids) > 0 && (work < visitBlocks || budget.Outrun(l.cfg.Process)); ids = ids[1:] {
		s := l.sources[ids[0]]
		for i := 0; s != nil && i < len(s.slots); i++ {
			if sl := s.slots[i]; sl.Tr != nil && visit(sl) {
				work += sl.Size(nil)
				s.markDirty()
			}
		}
	}
	if len(ids) == 0 || !l.tl.Post(func() { l.visitSources(ids, visit, done) }) {
		done <- struct{}{}
	}
}
