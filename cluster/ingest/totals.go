package ingest

import (
	"cmp"
	"sync"
	"time"
	"unsafe"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// totals accumulates the counters of every source and rank that this node has ingested. Sources add their
// increments, so the sums do not fall when a worker is unregistered or reassigned. The mutex guards both fields.
type totals struct {
	sync.Mutex
	sources SourceCounters
	ranks   RankCounters
}

// rankHistory is a slot's record of counters and losses across incarnations. Only the loop goroutine uses it.
type rankHistory struct {
	accounted         RankCounters // the part of slot.n that is already in Manager.totals
	clearedAt, shedAt time.Time    // when a loss last cleared the slot, and when a memory limit last dropped blocks
	// discarded is true if blocks or queued batches were discarded, and the next incarnation has not yet shown
	// whether the stream can still deliver everything that the engine holds.
	discarded   bool
	discardedAt time.Time // time of the latest noteDiscard
}

// noteDiscard counts a clear that a replay may still recover from; see countUnrecovered.
func (sl *slot) noteDiscard(cause sequence.Cause) {
	sl.n.Clears[cause]++
	sl.history.discarded, sl.history.discardedAt = true, sl.src.loop.tl.Now()
}

// noteGroupClear counts and reports a clear that the engine's cache groups caused. The incarnation continues,
// so no replay restores the blocks.
func (sl *slot) noteGroupClear(why string) {
	sl.n.Clears[sequence.CacheGroups]++
	sl.history.clearedAt = sl.src.loop.tl.Now()
	sl.fail("blocks cleared: %s", why)
	sl.src.logWarning("blocks cleared", "rank", sl.rank, "why", why)
}

// noteRefusal counts and logs the clear with which the translator refuses a slot. The status reports the
// refusal until the incarnation ends.
func (sl *slot) noteRefusal(why error) {
	sl.n.Clears[sequence.Refused]++
	sl.src.logWarning("blocks cleared", "rank", sl.rank, "why", why)
}

// lastCleared returns when the slot last lost blocks. Without a replay only the next batch can show
// that a discarded incarnation was no loss, and that batch may never come.
func (sl *slot) lastCleared() time.Time {
	h, st := &sl.history, sl.stream()
	unrecoverable := !sl.hasReplayEndpoint() || st != nil && (st.Endpoint == sequence.Silent || st.Endpoint == sequence.Failed)
	if h.discarded && unrecoverable && (st == nil || !st.Cursor.Set || st.Missed()) && h.discardedAt.After(h.clearedAt) {
		return h.discardedAt
	}
	return h.clearedAt
}

// Totals returns the counters summed over all past and present sources. They never decrease.
func (m *Manager) Totals() (SourceCounters, RankCounters) {
	m.totals.Lock()
	defer m.totals.Unlock()
	return m.totals.sources, m.totals.ranks
}

// account adds the source's counter increments since the last call to the totals. It must run before the
// source or one of its slots is discarded.
func (s *source) account() {
	t, now := &s.loop.m.totals, s.loop.tl.Now()
	t.Lock()
	defer t.Unlock()
	addGrowth(&t.sources, &s.accounted, &s.n)
	s.accounted = s.n
	for _, sl := range s.ordered {
		h := &sl.history
		if sl.n.Degraded > h.accounted.Degraded && s.loop.cfg.OnLoss != KeepOnLoss {
			h.clearedAt = now
		}
		sl.countUnrecovered(now)
		sl.syncLoss(now)
		if sl.n.Shed > h.accounted.Shed {
			h.shedAt = now
		}
		addGrowth(&t.ranks, &h.accounted, &sl.n)
		h.accounted = sl.n
	}
}

// countUnrecovered counts a loss if the slot's blocks were discarded in a failover, a
// reconnection or a restart, and the stream then resumed after the engine's first batch.
func (sl *slot) countUnrecovered(now time.Time) {
	h := &sl.history
	if !h.discarded || !sl.phase.Writes() || !sl.used {
		return
	}
	if h.discarded = sl.short(); sl.missedBatches() {
		sl.n.Degraded++
		h.discarded, h.clearedAt = false, now
	}
}

// continueCounters carries over the counters of the closed source that s replaces under a
// new assignment epoch. Both export the same series, which must not decrease.
func (s *source) continueCounters(closed *source) {
	if closed == nil {
		return
	}
	addGrowth(&s.n, &SourceCounters{}, &closed.accounted)
	s.accounted = closed.accounted
	for rank, sl := range s.slots {
		if old := closed.slots[rank]; old != nil {
			addGrowth(&sl.n, &RankCounters{}, &old.history.accounted)
			own := sl.history
			sl.history = old.history
			if own.discarded { // a slot without replay has started over already
				sl.history.discarded, sl.history.discardedAt = true, own.discardedAt
			}
		}
	}
}

// loss returns the state that the successor in a handover needs to keep reporting cleared ranks.
func (s *source) loss() (l state.Loss) {
	s.account()
	now := s.loop.tl.Now()
	for rank, sl := range s.slots {
		h := &sl.history
		if !h.clearedAt.IsZero() {
			if age := now.Sub(h.clearedAt); l.Cleared == 0 || age < l.Age {
				l.Age = age
			}
			l.Cleared |= state.RankBit(rank)
		}
		// With a cursor, the successor inherits the slot, which it would mistake for missed batches.
		if h.discarded && !sl.used && !s.streams[0].Cursor.Set {
			l.Discarded |= state.RankBit(rank)
			l.Age = cmp.Or(l.Age, now.Sub(h.discardedAt))
		}
	}
	return l
}

// continueLoss restores the outgoing node's result of loss. Losses that it counted are not counted again.
func (s *source) continueLoss(l state.Loss) {
	at := s.loop.tl.Now().Add(-l.Age)
	for rank, sl := range s.slots {
		if l.Cleared&state.RankBit(rank) != 0 {
			sl.history.clearedAt = at
		}
		if l.Discarded&state.RankBit(rank) != 0 {
			sl.history.discarded, sl.history.discardedAt = true, at
		}
	}
}

// addGrowth adds now minus before to sum, field by field. Both types consist of uint64 alone
// (TestCountersAreWords), so a new counter cannot be left out.
func addGrowth[T SourceCounters | RankCounters](sum, before, now *T) {
	words := func(c *T) []uint64 { return unsafe.Slice((*uint64)(unsafe.Pointer(c)), unsafe.Sizeof(*c)/8) }
	to, from := words(sum), words(before)
	for i, n := range words(now) {
		to[i] += n - from[i]
	}
}
