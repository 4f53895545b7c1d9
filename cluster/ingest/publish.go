package ingest

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/diagnose"
	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/losses"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// publishEvery is the minimum interval between the status snapshots that a source publishes on ticks.
const publishEvery = 250 * time.Millisecond

// publish stores a new immutable snapshot of the source for Manager.Status.
func (s *source) publish(now time.Time) {
	s.account()
	if s.dirty || s.flowed {
		s.dirty, s.flowed, s.changed = false, false, now
	}
	s.publishAt = now.Add(publishEvery)
	st := &SourceStatus{
		ID: s.spec.ID, Instance: s.spec.Instance, Endpoint: s.spec.Endpoint, ReplayEndpoint: s.spec.ReplayEndpoint,
		Topic: s.spec.Topic, Binds: catalog.Binds(s.spec.Endpoint), Loop: s.loop.index, Connected: s.connected,
		Opened: s.opened, LastMessage: s.lastMsg, LastConnected: s.lastConn, Counters: s.n,
	}
	if s.spec.Group != nil {
		st.Group = s.group()
	}
	for _, x := range s.streams {
		st.Held += x.held.len()
		st.Waiting = st.Waiting || x.flow.Waits() || x.flow.Behind()
	}
	for _, sl := range s.slots {
		st.Ranks = append(st.Ranks, sl.status(st, now))
	}
	st.State = s.state(nil)
	st.Movable = s.movable()
	st.LastError = s.lastError.Shown(now, st.State)
	s.entry.status.Store(st)
	s.loop.noteCleared(s, st.Ranks, now)
	if !st.Connected && !st.Binds {
		s.loop.m.unconnected.Add(1)
	}
}

// status returns a snapshot of the rank. of is that of its source.
func (sl *slot) status(of *SourceStatus, now time.Time) RankStatus {
	s := sl.src
	f := diagnose.Facts{
		Source: of, State: s.state(sl), Error: s.lastError, Note: s.lastNote,
		ReplayEndpoint: sl.replayEndpoint(), Waiting: sl.queue.len(), Mooncake: s.mooncake,
	}
	if st := sl.stream; st != nil {
		f.Oversized, f.TopicProblem, f.ReplayDepth = st.oversized, cmp.Or(st.otherTopic, s.topicCheck.problem), st.depth
	}
	return sl.report.Status(sl.rank, &f, now)
}

// account adds the source's counter increments since the last call to the totals, and shares its ranks' losses
// with the other nodes. It must run before the source or one of its slots is discarded.
func (s *source) account() {
	m, now := s.loop.m, s.loop.tl.Now()
	m.totals.Lock()
	defer m.totals.Unlock()
	diagnose.AddGrowth(&m.totals.Sources, &s.accounted, &s.n)
	s.accounted = s.n
	for _, sl := range s.slots {
		sl.report.Account(&m.totals.Ranks, m.cfg.OnLoss == KeepOnLoss, now)
		sl.report.ClearedAt = m.losses.Latest(losses.Rank{Source: s.spec.ID, Number: sl.rank}, sl.report.ClearedAt, now)
	}
}

// continueHistory carries over the losses of a handover, and the counters of the closed source, if any, that s
// replaces under a new assignment epoch. Both sources export the same series, which must not decrease.
func (s *source) continueHistory(closed *source, loss state.Loss) {
	if closed != nil {
		diagnose.AddGrowth(&s.n, &SourceCounters{}, &closed.accounted)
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
		case x.Phase == sequence.Conflicted:
			return Failed
		case x.Phase.Replays() || x.Phase == sequence.Waiting:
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
