package ingest

import "fmt"

// CanReplay reports whether the stream has a replay endpoint that is worth waiting for.
func (s *Sequencer) CanReplay(f StreamFacts) bool { return f.Endpoint && s.Endpoint < EndpointSilent }

// Proved reports whether the next live batch is known to belong to the same engine run as the cursor.
func (s *Sequencer) Proved(f StreamFacts) bool { return !s.Broken && !(s.Cursor.Set && f.Replaced) }

// Start starts an idle or waiting stream. It replays from the engine's oldest batch, or from an inherited cursor.
// If proved is true or no replay is possible, the stream goes live at once.
func (s *Sequencer) Start(f StreamFacts, proved bool) Step {
	switch {
	case proved || !s.CanReplay(f):
		return s.Become(EventStarted)
	case s.Cursor.Set:
		return s.Become(EventDoubted)
	}
	return s.Become(EventJoined)
}

// OnDisconnect handles the end of the connection. The caller drops the buffered batches. used is true if the
// slots may hold blocks.
func (s *Sequencer) OnDisconnect(used bool) Step {
	if s.Endpoint == EndpointFailed {
		s.Endpoint = EndpointUsable
	}
	s.Arrived = OptionalSeq{}
	s.unread = OptionalSeq{}
	s.requestedAgain = false
	s.Broken = s.Cursor.Set || used
	s.forgetFloor()
	return s.Become(EventStopped)
}

// OnReconnect handles a new connection, behind which the engine may have restarted. If possible, a replay of the
// cursor's batch proves that the run is the same. Otherwise the stream is cleared, unless the engine can dump its
// cache.
func (s *Sequencer) OnReconnect(f StreamFacts) Step {
	if s.Cursor.Set && s.CanReplay(f) {
		return s.Become(EventDoubted)
	}
	if s.Cursor.Set && f.Dumps {
		return s.bypass(s.Become(EventStarted))
	}
	return s.Clear(f, CauseUnproved, 0, "reconnected, and nothing proves that the engine is the same")
}

// Arrive records a live batch, and reports whether its sequence failed to increase. A connection keeps the order
// of its messages, so a delay cannot explain that.
func (s *Sequencer) Arrive(seq uint64) (back bool) {
	back = s.Arrived.Set && seq <= s.Arrived.Seq
	if !s.Arrived.Set {
		s.first = seq
	}
	s.Arrived = OptionalSeq{true, seq}
	return back
}

// Continues reports whether a batch directly follows the cursor on an unbroken connection.
func (s *Sequencer) Continues(seq uint64) bool {
	return s.Cursor.Set && !s.Broken && seq == s.Cursor.Seq+1
}

// LiveBatch describes a batch from the subscription, as opposed to one from a replay.
type LiveBatch struct {
	Seq  uint64
	Back bool // see Arrive
	// Repeated is true if this payload was already applied under this sequence. Overtaken is true if the
	// digest for this sequence is no longer known and a replay has ended recently.
	Repeated, Overtaken bool
}

// OnBatch decides on a live batch in a Current phase. The caller may skip it for a batch that Continues.
func (s *Sequencer) OnBatch(f StreamFacts, b LiveBatch) Step {
	if b.Back {
		s.forgetFloor()
	}
	c := s.Cursor
	ahead := b.Seq > c.Seq
	overtaken := b.Overtaken && !b.Back
	switch {
	case !s.Proved(f):
		return s.OnReconnect(f)
	case !c.Set:
		return s.firstBatch(f, b.Seq)
	case b.Back && ahead: // the sequence went back from a batch that was buffered or dropped: a restart
	case s.Continues(b.Seq):
		return Step{Fate: FateApply}
	case ahead:
		return s.onGap(f, b.Seq)
	case b.Back && b.Seq < s.first && !f.Pushed:
		// This connection never delivered the batch before, so a replay of the new run was merged with the old run.
	case b.Repeated, overtaken && (s.requestedAgain || !s.CanReplay(f)):
		return Step{Fate: FateRepeat}
	case overtaken: // or the engine has restarted since the replay
		s.requestedAgain = true
		return s.Become(EventDoubted)
	}
	if f.Pushed && !f.Opened { // a restart needs a new connection
		step := s.Become(EventCollided)
		cleared := s.Clear(f, CauseConflict, 0, "two publishers share a topic and a rank")
		step.Why = cleared.Why
		step.Cause = cleared.Cause
		return step
	}
	s.first = min(s.first, b.Seq)
	return s.Clear(f, CauseRestart, 0, "sequence went back from %d to %d", s.Cursor.Seq, b.Seq)
}

// onGap decides on a live batch that is more than one ahead of the cursor. A replay or a dump must supply the missing
// batches.
func (s *Sequencer) onGap(f StreamFacts, seq uint64) Step {
	switch {
	case f.Dumps && (s.NeedsDump() || !s.CanReplay(f)):
		return s.bypass(Step{Fate: FateApply})
	case s.CanReplay(f):
		return s.Become(EventSkipped)
	}
	return s.Clear(f, CauseGap, 0, "batches %d to %d are lost, no replay", s.Cursor.Seq+1, seq-1)
}

// firstBatch decides on a live batch while the stream has no cursor. If the engine has published earlier batches, the
// stream requests them once more, or records in History that it lacks them.
func (s *Sequencer) firstBatch(f StreamFacts, seq uint64) Step {
	switch {
	case seq <= s.from || !f.Endpoint:
	case s.Phase == StreamFetching:
		s.History = HistoryShort
		s.Base = seq
	case s.CanReplay(f) && !s.requestedAgain: // the earlier batches may have been lost since the last replay
		s.requestedAgain = true
		return s.Become(EventJoined)
	case s.History == HistoryRefilling && seq > s.Base:
		return s.refillFailed(f)
	case !s.CanReplay(f):
		s.History = HistoryShort
		s.Base = seq
		if s.Endpoint == EndpointSpared {
			s.History = HistoryDeferred
		}
		step := s.Become(EventDismissed) // an open check may predate the missed batches
		step.Fate = FateApply
		return step
	}
	return Step{Fate: FateApply}
}

// Advance moves the cursor to a batch that is being applied.
func (s *Sequencer) Advance(seq, digest uint64) {
	if !s.Cursor.Set {
		if !s.Provisional() {
			s.History = HistoryComplete
			if seq > 0 {
				s.History = HistoryLate
			}
		}
		s.requestedAgain = false
	}
	if s.Endpoint >= EndpointFailed {
		s.Endpoint = EndpointUsable
	}
	s.Cursor = StreamCursor{Set: true, Seq: seq, Digest: digest}
}

// Provisional reports whether the stream began late, and will start over if its older batches can be replayed after
// all.
func (s *Sequencer) Provisional() bool {
	return s.History == HistoryShort || s.History == HistoryDeferred
}

// Missed reports whether the stream lacks earlier batches that it will not replay soon.
func (s *Sequencer) Missed() bool { return s.History == HistoryLate || s.History == HistoryShort }

// ReplayFails reports whether the latest replay has failed.
func (s *Sequencer) ReplayFails() bool {
	return s.Endpoint == EndpointSilent || s.Endpoint == EndpointFailed
}

// OnUnreadable handles a batch that cannot be decoded. A live one is fetched again by replay, which distinguishes
// a corrupted message from an engine that sends garbage.
func (s *Sequencer) OnUnreadable(f StreamFacts, seq uint64, live bool) Step {
	replayable := s.Cursor.Set && s.CanReplay(f)
	if live && replayable && !f.Hurried {
		s.unread = OptionalSeq{true, seq}
		return s.Become(EventSkipped)
	}
	return s.Clear(f, CauseUnreadable, seq+1, "batch %d cannot be decoded", seq)
}

// Clear breaks the stream's continuity, and returns a Step that clears its slots. next, if not 0, is the first
// batch that is readable again.
func (s *Sequencer) Clear(f StreamFacts, cause ClearCause, next uint64, format string, args ...any) Step {
	old := *s
	*s = Sequencer{Phase: old.Phase, Endpoint: old.Endpoint, Arrived: old.Arrived, first: old.first}
	if cause.Loss() || cause == CauseRefill {
		s.floor = max(old.floor, next)
	}
	s.from = s.floor
	switch {
	case cause == CauseRefill:
		s.History = HistoryRefilling
		s.Base = old.Base
	case f.Hurried && s.CanReplay(f): // otherwise the engine would resend its buffer repeatedly
		s.Endpoint = EndpointSpared
	}
	if cause.Loss() && f.Keep && old.Cursor.Set {
		s.from = max(s.floor, old.Cursor.Seq+1)
	}
	step := s.Become(EventCleared)
	step.Why = fmt.Sprintf(format, args...)
	step.Cause = cause
	step.Next = s.floor
	return step
}

// forgetFloor must be called when the engine may have restarted. A stream without a cursor gets no Clear for that. It
// would keep skipping the batches before a loss in the old run, and so miss the first batches of the new run.
func (s *Sequencer) forgetFloor() {
	if !s.Cursor.Set && s.from > 0 {
		s.from = 0
		s.floor = 0
		s.requestedAgain = false
	}
}
