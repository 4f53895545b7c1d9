package stream

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/ingest"
	"github.com/kvcluster/kvcluster/indexer/losses"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// publishEvery is the minimum interval between the status snapshots that a source publishes on ticks.
const publishEvery = 250 * time.Millisecond

// publish stores a new immutable snapshot of the source for Manager.Status.
func (s *source) publish(now time.Time) {
	s.account()
	if s.dirty || s.flowed {
		s.dirty = false
		s.flowed = false
		s.changed = now
	}
	s.publishAt = now.Add(publishEvery)
	st := &SourceStatus{
		ID:             s.spec.ID,
		Worker:         s.spec.Worker,
		Group:          s.group(),
		Endpoint:       s.spec.Endpoint,
		ReplayEndpoint: s.spec.ReplayEndpoint,
		Topic:          s.spec.Topic,
		Binds:          s.bindsHere(),
		Loop:           s.loop.index,
		Connected:      s.connected,
		Opened:         s.opened,
		LastMessage:    s.lastMsg,
		LastConnected:  s.lastConn,
		Counters:       SourceCounters(s.n),
	}
	for _, x := range s.streams {
		st.Held += x.held.len()
		st.Waiting = st.Waiting || x.flow.Waits() || x.flow.Behind()
		st.OutrunsReplay = st.OutrunsReplay || x.flow.OutrunsReplay(now)
	}
	for _, sl := range s.slots {
		st.Ranks = append(st.Ranks, sl.status(now))
	}
	st.State = s.state(nil)
	st.Movable = s.movable()
	st.LastError = s.lastError.Shown(now, st.State == Failed)
	s.entry.status.Store(st)
	if !st.Connected && !st.Binds {
		s.loop.m.unconnected.Add(1)
	}
}

// status returns a snapshot of the rank.
func (sl *slot) status(now time.Time) RankStatus {
	s := sl.src
	r := &sl.report
	state := s.state(sl)
	if !sl.Phase.Writes() && (state == Active || state == CatchingUp) {
		state = Buffering
	}
	f := diagnose.Facts{
		Pending:        state == Pending,
		Active:         state == Active,
		Stuck:          state == Failed || state == Buffering,
		Connected:      s.connected,
		Mooncake:       sl.pool != nil,
		LastConnected:  s.lastConn,
		Outage:         s.outage,
		OpenErrorKind:  errorKind(s.openErr),
		Failure:        s.failure,
		Counters:       &s.n,
		Error:          s.lastError,
		Note:           s.lastNote,
		ReplayEndpoint: s.replayEndpoint(int64(sl.rank)),
	}
	var depth uint64
	if st := sl.stream; st != nil {
		f.Oversized = st.oversized
		f.ReplayFailure = st.replayFailure
		f.TopicProblem = cmp.Or(st.otherTopic, s.topicCheck.problem)
		depth = st.depth
	}
	d := r.Diagnose(&f, now)
	status := RankStatus{
		Rank:            sl.rank,
		Slot:            indexer.Slot(sl.Reg.Slot),
		Incarnation:     sl.Reg.Incarnation,
		Discovered:      sl.Reg.Discovered || sl.Reg.Incarnation == 0,
		State:           state,
		LastError:       d.LastError,
		ErrorKind:       d.ErrorKind,
		Degraded:        sl.Degraded,
		Warnings:        d.Warnings,
		Notes:           d.Notes,
		Short:           sl.Short(),
		ReplaySilent:    d.ReplaySilent,
		Oversized:       d.Oversized,
		Unresolved:      sl.heal.Unresolved(),
		Unhealed:        d.Unhealed,
		UnknownEvents:   d.UnknownEvents,
		Unusable:        d.Unusable,
		Gapped:          d.Gapped,
		Lacking:         r.Lacking,
		HasSequence:     sl.HasSeq && !sl.Loading(),
		Sequence:        sl.Seq,
		HasAcknowledged: sl.Acked.Has,
		Acknowledged:    sl.Acked.Seq,
		LastBatch:       r.LastBatch,
		LastEvent:       r.LastEvent,
		Lag:             r.Lag,
		Waiting:         sl.queue.len(),
		CanReplay:       f.ReplayEndpoint != "",
		ReplayDepth:     depth,
		WrongBlockSize:  sl.events.WrongSize,
		LastCleared:     r.LastCleared(f.ReplayEndpoint != ""),
		Recovered:       sl.doubts.wanted&catalog.DoubtEventsLost == 0,
		LastShed:        sl.ShedAt,
		Counters:        sl.N,
		Translator:      d.Translator,
	}
	if sl.pool != nil {
		sl.pool.describe(&status, now)
	}
	return status
}

// account adds the source's counter increments since the last call to the totals, and shares its ranks' losses
// with the other nodes. It must run before the source or one of its slots is discarded.
func (s *source) account() {
	m := s.loop.m
	now := s.loop.tl.Now()
	m.totals.Lock()
	defer m.totals.Unlock()
	diagnose.AddGrowth(&m.totals.Sources, &s.accounted, &s.n)
	s.accounted = s.n
	for _, sl := range s.slots {
		sl.report.Account(&m.totals.Ranks, m.cfg.OnLoss == KeepOnLoss, now)
		id := losses.Rank{Source: s.spec.ID, Number: sl.rank}
		sl.report.ClearedAt = m.losses.Latest(id, sl.report.ClearedAt, now)
		sl.report.ShareDrops(&m.losses, id, now)
	}
}

// continueHistory gives a new source the losses that a handover has brought along. If s replaces a source that this
// node has closed because of a new assignment epoch, s also continues that source's counters. Both export the same
// metric series, which must not decrease. closed is nil otherwise.
func (s *source) continueHistory(closed *source, loss state.Loss) {
	if closed != nil {
		diagnose.AddGrowth(&s.n, &diagnose.SourceCounters{}, &closed.accounted)
		s.accounted = closed.accounted
	}
	for _, sl := range s.slots {
		if closed != nil && closed.slot(sl.rank) != nil {
			sl.report.Continue(&closed.slot(sl.rank).report)
		}
		sl.report.ContinueLoss(loss, state.RankBit(sl.rank), s.loop.tl.Now())
	}
}

// state returns the State of the whole source, or, if sl is not nil, of the stream that feeds sl.
func (s *source) state(sl *slot) State {
	switch {
	case s.paused:
		return Paused
	case s.openErr != nil || s.loop.out.Err != nil:
		return Failed
	}
	st := Pending
	for _, x := range s.streams {
		switch {
		case sl != nil && x != sl.stream:
		case x.Phase == ingest.StreamConflicted:
			return Failed
		case x.Phase.Replays() || x.Phase == ingest.StreamWaiting || x.dumps.awaited():
			st = CatchingUp
		case x.Phase.Current() && st == Pending:
			st = Active
		}
	}
	if !s.connected && (st == Active || st == CatchingUp) {
		return Pending
	}
	return st
}

// wantedCondition returns the condition that the catalog should have for the rank now. A stream that has caught up
// keeps its old condition until the replicas have applied its frames, and Raft has committed its doubts. Otherwise a
// response could be unmarked although it lacks those frames or doubts.
func (sl *slot) wantedCondition(now time.Time) catalog.Condition {
	s := sl.src
	st := sl.stream
	conn := diagnose.Connection{
		Paused:     s.paused,
		Connected:  s.connected,
		CanReplay:  sl.hasReplayEndpoint(),
		Proved:     st != nil && st.Proved(st.facts()),
		Overloaded: !s.connected && s.loop.overloaded(),
		DeadAfter:  s.loop.cfg.DeadAfter,
	}
	want, recovered := sl.report.Condition(conn, now)
	if !recovered {
		sl.currentApplied = nil
	} else if sl.currentApplied == nil {
		sl.currentApplied = sl.appliedBarrier()
		s.loop.watch(s)
	}
	switch {
	case recovered && !(sl.doubtsCommitted(now) && sl.currentApplied()):
		return sl.Reg.Condition
	case want == catalog.Current:
		return sl.events.Condition()
	}
	return want
}

// tickCondition proposes the wanted condition if it differs from the catalog's, one command at a time.
func (sl *slot) tickCondition(now time.Time) {
	s := sl.src
	l := s.loop
	if want := sl.wantedCondition(now); want != sl.Reg.Condition {
		l.propose(&sl.condition, [2]uint64{sl.Reg.Incarnation, uint64(want)}, l.cfg.RetryMin, func(done func(error)) {
			l.m.deps.Log.SetCondition(s.spec.Worker, sl.rank, sl.Reg.Incarnation, s.epoch, want, done)
		}, func(error) { sl.tickCondition(l.tl.Now()) }) // the stream may have changed meanwhile
	}
}

// postCondition runs tickCondition as soon as the loop has finished its current task, when the slot's state is
// consistent.
func (sl *slot) postCondition() {
	l := sl.src.loop
	l.tl.Post(func() { sl.tickCondition(l.tl.Now()) })
}

// updateCondition reports a change of the stream's state without waiting for the next tick.
func (st *stream) updateCondition() {
	for _, sl := range st.slots {
		sl.postCondition()
	}
}
