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
	f, s, l := &sl.report.Failover, sl.src, sl.src.loop
	if late >= l.cfg.Tick && !sl.waitedFrom.IsZero() { // time in which this loop was stalled does not count
		sl.waitedFrom = extended(sl.waitedFrom, late, now)
	}
	if sl.Phase.Writes() {
		sl.waitedFrom = cmp.Or(sl.waitedFrom, now)
	}
	if st := sl.stream; sl.Phase == transfer.Unproved && now.Sub(sl.waitedFrom) >= l.cfg.FillPatience && (st == nil || st.Phase == sequence.Idle) {
		sl.clear(sequence.Failover, "its engine is gone, and its evictions since then are unknown")
	}
	if sl.Phase != transfer.Active || !sl.historyReplayed(now) {
		sl.catchUpApplied = nil
		return
	}
	if sl.catchUpApplied == nil {
		sl.catchUpApplied, f.Engine = sl.appliedBarrier(), now
	}
	if sl.catchUpApplied() {
		l.propose(&sl.caughtUp, nil, l.cfg.RetryMax, func(done func(error)) {
			f.Applied = now
			l.m.deps.Log.Filled(s.spec.Instance, sl.rank, sl.Reg.Life, s.epoch, done)
		}, nil)
	}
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
		return r.Reach(sl.src.group(), indexer.Slot(sl.Reg.Slot))
	}
	mark := w.Written()
	return func() bool { return w.Applied() >= mark }
}

// historyReplayed reports whether no more old batches are expected: the replay is done, is impossible, or is
// not making progress after Config.FillPatience.
func (sl *slot) historyReplayed(now time.Time) bool {
	switch st := sl.stream; {
	case !sl.hasReplayEndpoint():
		return true
	case now.Sub(sl.waitedFrom) >= sl.src.loop.cfg.FillPatience:
		return st == nil || !st.Phase.Replays() || st.Answer.Stage != sequence.Progressed && st.rep.turn != waitsForTurn
	case st == nil:
		return len(sl.src.streams) > 0
	default:
		return st.Phase.Current() && (st.Endpoint == sequence.Silent || !st.Provisional() && st.Endpoint != sequence.Spared)
	}
}

// replayEndpoint returns the replay endpoint of the slot's stream, which need not exist yet, or "".
func (sl *slot) replayEndpoint() string {
	if sl.src.bindsHere() {
		return sl.src.replayEndpoint(int64(sl.rank))
	}
	return sl.src.replayEndpoint(-1)
}

func (sl *slot) hasReplayEndpoint() bool { return sl.replayEndpoint() != "" }
