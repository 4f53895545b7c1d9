package ingest

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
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
		st.Waiting = st.Waiting || x.waits() || x.watch != nil && x.watch.Lag >= admission.MarkFrom
	}
	for _, sl := range s.sorted() {
		st.Ranks = append(st.Ranks, sl.snapshot(now))
	}
	st.State = s.state(nil)
	st.Movable = s.movable()
	st.LastError = s.lastError.shown(now, st.State)
	s.entry.status.Store(st)
	s.loop.noteCleared(s, st.Ranks, now)
	if !st.Connected && !st.Binds {
		s.loop.m.unconnected.Add(1)
	}
}

// state returns the State of the whole source, or, if sl is not nil, of the stream that feeds sl.
func (s *source) state(sl *slot) State {
	switch {
	case s.paused:
		return Paused
	case s.openErr != nil || s.loop.writeErr != nil:
		return Failed
	}
	st := Pending
	for _, x := range s.streams {
		if sl != nil && !x.feeds(sl) {
			continue
		}
		switch {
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
