package ingest

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
)

// After a failover a slot may lack what only the previous ingest node had applied, or start over
// empty. Its rank is catching up (Filling) and responses are marked, until the owners have all that
// the engine can replay. An engine that does not respond is waited for Config.FillPatience.

// pollCatchUp proposes Filled once the slot has caught up. late is how overdue this poll is.
func (sl *slot) pollCatchUp(now time.Time, late time.Duration) {
	f, s, l := &sl.failover, sl.src, sl.src.loop
	if late >= l.cfg.Tick && !f.waitedFrom.IsZero() { // the engine could not be reached meanwhile
		f.waitedFrom = extended(f.waitedFrom, late, now)
	}
	if sl.phase.Writes() {
		f.waitedFrom = cmp.Or(f.waitedFrom, now)
	}
	if st := sl.stream(); sl.phase == transfer.Unproved && now.Sub(f.waitedFrom) >= l.cfg.FillPatience && (st == nil || st.Phase == sequence.Idle) {
		sl.clear(sequence.Failover, "its engine is gone, and nobody else knows what it has removed since")
	}
	if sl.phase != transfer.Active || !sl.asFullAsCanBe(now) {
		sl.filled = nil
		return
	}
	if sl.filled == nil {
		sl.filled, f.engine = sl.reach(), now
	}
	if sl.filled() {
		l.propose(&sl.caughtUp, nil, l.cfg.RetryMax, func(done func(error)) {
			f.applied = now
			l.m.deps.Log.Filled(s.spec.Instance, sl.rank, sl.reg.Life, s.tenure, done)
		}, nil)
	}
}

// logFailover logs the stages of a failover that Raft has recorded as complete.
func (sl *slot) logFailover() {
	f, now := &sl.failover, sl.src.loop.tl.Now()
	if f.begun.IsZero() || f.applied.IsZero() {
		return
	}
	ms := func(from, to time.Time) time.Duration { return to.Sub(from).Round(time.Millisecond) }
	sl.src.loop.log.Info("failover complete", "instance", sl.src.spec.Instance, "rank", sl.rank, "continued", sl.kept != nil, "took", ms(f.begun, now),
		"owners", ms(f.begun, f.owners), "engine", ms(f.owners, f.engine), "applied", ms(f.engine, f.applied), "log", ms(f.applied, now))
}

// reach returns what says that all there is of the slot now is applied at all who answer
// for this reader's copies of it. A node to which the takeover is news may answer for a
// while from what the earlier reader wrote, and a dead one is waited for, and both delay
// acknowledgements; but who has Filled in its map knows of the takeover.
func (sl *slot) reach() func() bool {
	w := sl.src.loop.w
	if r, ok := w.(interface {
		Reach(indexer.GroupID, indexer.Slot) func() bool
	}); ok {
		return r.Reach(sl.src.group(), indexer.Slot(sl.reg.Slot))
	}
	mark := w.Written()
	return func() bool { return w.Applied() >= mark }
}

// asFullAsCanBe says whether nothing more of the past is to be expected.
func (sl *slot) asFullAsCanBe(now time.Time) bool {
	switch st := sl.stream(); {
	case !sl.canBeFilled():
		return true
	case now.Sub(sl.failover.waitedFrom) >= sl.src.loop.cfg.FillPatience:
		return st == nil || !st.Phase.Replays() || st.Answer.Stage != sequence.Progressed && st.rep.turn != waitsForTurn
	case st == nil:
		return len(sl.src.streams) > 0
	default:
		return st.Phase.Current() && (st.Endpoint == sequence.Silent || !st.Provisional() && st.Endpoint != sequence.Spared)
	}
}

// canBeFilled says whether the engine can be asked for what it holds.
func (sl *slot) canBeFilled() bool {
	rank := int64(-1)
	if sl.src.bindsHere() {
		rank = int64(sl.rank)
	}
	return sl.src.replayEndpoint(rank) != ""
}
