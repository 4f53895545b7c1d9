package ingest

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

// After a failover, a slot may lack batches that only the previous ingest node had applied, or it may start
// over empty. The catalog marks its rank as catching up (Filling), and responses are partial, until the owners
// have everything that the engine can replay. Config.FillPatience limits the wait for an unresponsive engine.

// pollCatchUp proposes Filled once the slot has caught up. late is how overdue this poll is.
func (sl *slot) pollCatchUp(now time.Time, late time.Duration) {
	f, s, l := &sl.failover, sl.src, sl.src.loop
	if late >= l.cfg.Tick && !f.waitedFrom.IsZero() { // time in which this loop was stalled does not count
		f.waitedFrom = extended(f.waitedFrom, late, now)
	}
	if sl.phase.Writes() {
		f.waitedFrom = cmp.Or(f.waitedFrom, now)
	}
	if st := sl.stream(); sl.phase == transfer.Unproved && now.Sub(f.waitedFrom) >= l.cfg.FillPatience && (st == nil || st.Phase == sequence.Idle) {
		sl.clear(sequence.Failover, "its engine is gone, and its evictions since then are unknown")
	}
	if sl.phase != transfer.Active || !sl.historyReplayed(now) {
		sl.catchUpApplied = nil
		return
	}
	if sl.catchUpApplied == nil {
		sl.catchUpApplied, f.engine = sl.appliedBarrier(), now
	}
	if sl.catchUpApplied() {
		l.propose(&sl.caughtUp, nil, l.cfg.RetryMax, func(done func(error)) {
			f.applied = now
			l.m.deps.Log.Filled(s.spec.Instance, sl.rank, sl.reg.Life, s.epoch, done)
		}, nil)
	}
}

// logFailover logs the duration of each stage of a failover, once Raft has committed Filled.
func (sl *slot) logFailover() {
	f, now := &sl.failover, sl.src.loop.tl.Now()
	if f.begun.IsZero() || f.applied.IsZero() {
		return
	}
	ms := func(from, to time.Time) time.Duration { return to.Sub(from).Round(time.Millisecond) }
	sl.src.loop.log.Info("failover complete", "instance", sl.src.spec.Instance, "rank", sl.rank, "continued", sl.kept != nil, "took", ms(f.begun, now),
		"owners", ms(f.begun, f.owners), "engine", ms(f.owners, f.engine), "applied", ms(f.engine, f.applied), "log", ms(f.applied, now))
}

// appliedBarrier returns a predicate that becomes true once every in-sync replica of the slot has applied all
// frames written so far. If the writer has no Reach method, it waits for acknowledgements instead.
//
// Acknowledgements take longer. They also wait for dead nodes, and for nodes that have not seen the failover
// and may still serve the previous ingest node's replicas. Neither matters here, because a node whose view
// contains Filled has also seen the failover.
func (sl *slot) appliedBarrier() func() bool {
	w := sl.src.loop.w
	if r, ok := w.(interface {
		Reach(indexer.GroupID, indexer.Slot) func() bool
	}); ok {
		return r.Reach(sl.src.group(), indexer.Slot(sl.reg.Slot))
	}
	mark := w.Written()
	return func() bool { return w.Applied() >= mark }
}

// historyReplayed reports whether no more old batches are expected: the replay is done, is impossible, or is
// not making progress after Config.FillPatience.
func (sl *slot) historyReplayed(now time.Time) bool {
	switch st := sl.stream(); {
	case !sl.hasReplayEndpoint():
		return true
	case now.Sub(sl.failover.waitedFrom) >= sl.src.loop.cfg.FillPatience:
		return st == nil || !st.Phase.Replays() || st.Answer.Stage != sequence.Progressed && st.rep.turn != waitsForTurn
	case st == nil:
		return len(sl.src.streams) > 0
	default:
		return st.Phase.Current() && (st.Endpoint == sequence.Silent || !st.Provisional() && st.Endpoint != sequence.Spared)
	}
}

// hasReplayEndpoint reports whether a replay endpoint is registered for the slot's stream.
func (sl *slot) hasReplayEndpoint() bool {
	rank := int64(-1)
	if sl.src.bindsHere() {
		rank = int64(sl.rank)
	}
	return sl.src.replayEndpoint(rank) != ""
}
