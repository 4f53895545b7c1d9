package sequence

import "fmt"

// CanReplay reports whether the stream has a replay endpoint that is worth waiting for.
func (s *Stream) CanReplay(f Facts) bool { return f.Endpoint && s.Endpoint < Silent }

// Proved reports whether the next live batch belongs to the cursor's engine run.
func (s *Stream) Proved(f Facts) bool { return !s.Broken && !(s.Cursor.Set && f.Replaced) }

// Start starts an idle or waiting stream. It replays from the engine's oldest batch, or from an inherited cursor.
// If proved is true or no replay is possible, the stream goes live at once.
func (s *Stream) Start(f Facts, proved bool) Step {
	switch {
	case proved || !s.CanReplay(f):
		return s.Become(Started)
	case s.Cursor.Set:
		return s.Become(Doubted)
	}
	return s.Become(Joined)
}

// OnDisconnect handles the end of the connection. The caller drops the buffered batches. used is true if the
// slots may hold blocks.
func (s *Stream) OnDisconnect(used bool) Step {
	if s.Endpoint == Failed {
		s.Endpoint = Usable
	}
	s.Arrived = Mark{}
	s.unread = Mark{}
	s.requestedAgain = false
	s.Broken = s.Cursor.Set || used
	s.forgetFloor()
	return s.Become(Stopped)
}

// OnReconnect begins a replay that proves the engine run of a Broken stream, or clears the stream if it cannot.
func (s *Stream) OnReconnect(f Facts) Step {
	if s.Cursor.Set && s.CanReplay(f) {
		return s.Become(Doubted)
	}
	if s.Cursor.Set && f.Dumps {
		return s.bypass(s.Become(Started))
	}
	return s.Clear(f, Unproved, 0, "reconnected, and nothing proves that the engine is the same")
}

// Arrive records a live batch, and reports whether its sequence failed to increase. A connection keeps the order
// of its messages, so a delay cannot explain that.
func (s *Stream) Arrive(seq uint64) (back bool) {
	back = s.Arrived.Set && seq <= s.Arrived.Seq
	if !s.Arrived.Set {
		s.first = seq
	}
	s.Arrived = Mark{true, seq}
	return back
}

// Continues reports whether a batch directly follows the cursor on an unbroken connection.
func (s *Stream) Continues(seq uint64) bool {
	return s.Cursor.Set && !s.Broken && seq == s.Cursor.Seq+1
}

// Batch is a live batch.
type Batch struct {
	Seq  uint64
	Back bool // see Arrive
	// Repeated is true if this payload was already applied under this sequence. Overtaken is true if the
	// digest for this sequence is no longer known and a replay has ended recently.
	Repeated, Overtaken bool
}

// OnBatch decides on a live batch in a Current phase. The caller may skip it for a batch that Continues.
func (s *Stream) OnBatch(f Facts, b Batch) Step {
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
	case b.Back && ahead: // it went back from a batch that was buffered or dropped
	case s.Continues(b.Seq):
		return Step{Fate: Apply}
	case ahead:
		return s.onGap(f, b.Seq)
	case b.Back && b.Seq < s.first && !f.Pushed:
		// This connection never delivered the batch before, so a replay of the new run was merged with the old run.
	case b.Repeated, overtaken && (s.requestedAgain || !s.CanReplay(f)):
		return Step{Fate: Repeat}
	case overtaken: // or the engine has restarted since the replay
		s.requestedAgain = true
		return s.Become(Doubted)
	}
	if f.Pushed && !f.Opened { // a restart needs a new connection
		step := s.Become(Collided)
		cleared := s.Clear(f, Conflict, 0, "two publishers share a topic and a rank")
		step.Why = cleared.Why
		step.Cause = cleared.Cause
		return step
	}
	s.first = min(s.first, b.Seq)
	return s.Clear(f, Restart, 0, "sequence went back from %d to %d", s.Cursor.Seq, b.Seq)
}

// onGap decides on a live batch that skips some after the cursor.
func (s *Stream) onGap(f Facts, seq uint64) Step {
	switch {
	case f.Dumps && (s.NeedsDump() || !s.CanReplay(f)):
		return s.bypass(Step{Fate: Apply})
	case s.CanReplay(f):
		return s.Become(Skipped)
	}
	return s.Clear(f, Gap, 0, "batches %d to %d are lost, no replay", s.Cursor.Seq+1, seq-1)
}

// firstBatch decides on a live batch while the stream has no cursor.
func (s *Stream) firstBatch(f Facts, seq uint64) Step {
	switch {
	case seq <= s.from || !f.Endpoint:
	case s.Phase == Fetching:
		s.History = Short
		s.Base = seq
	case s.CanReplay(f) && !s.requestedAgain: // the earlier batches may have been lost since the last replay
		s.requestedAgain = true
		return s.Become(Joined)
	case s.History == Refilling && seq > s.Base:
		return s.refillFailed(f)
	case !s.CanReplay(f):
		s.History = Short
		s.Base = seq
		if s.Endpoint == Spared {
			s.History = Deferred
		}
		step := s.Become(Dismissed) // an open check may predate the missed batches
		step.Fate = Apply
		return step
	}
	return Step{Fate: Apply}
}

// Advance moves the cursor to a batch that is being applied.
func (s *Stream) Advance(seq, digest uint64) {
	if !s.Cursor.Set {
		if !s.Provisional() {
			s.History = Complete
			if seq > 0 {
				s.History = Late
			}
		}
		s.requestedAgain = false
	}
	if s.Endpoint >= Failed {
		s.Endpoint = Usable
	}
	s.Cursor = Cursor{Set: true, Seq: seq, Digest: digest}
}

// Provisional reports whether the stream will start over if older batches can be replayed.
func (s *Stream) Provisional() bool { return s.History == Short || s.History == Deferred }

// Missed reports whether the stream lacks earlier batches that it will not replay soon.
func (s *Stream) Missed() bool { return s.History == Late || s.History == Short }

// ReplayFails reports whether the latest replay has failed.
func (s *Stream) ReplayFails() bool { return s.Endpoint == Silent || s.Endpoint == Failed }

// OnUnreadable handles a batch that cannot be decoded. A live one is fetched again by replay, which distinguishes
// a corrupted message from an engine that sends garbage.
func (s *Stream) OnUnreadable(f Facts, seq uint64, live bool) Step {
	replayable := s.Cursor.Set && s.CanReplay(f)
	if live && replayable && !f.Hurried {
		s.unread = Mark{true, seq}
		return s.Become(Skipped)
	}
	return s.Clear(f, Unreadable, seq+1, "batch %d cannot be decoded", seq)
}

// Clear breaks the stream's continuity, and returns a Step that clears its slots. next, if not 0, is the first
// batch that is readable again.
func (s *Stream) Clear(f Facts, cause Cause, next uint64, format string, args ...any) Step {
	old := *s
	*s = Stream{Phase: old.Phase, Endpoint: old.Endpoint, Arrived: old.Arrived, first: old.first}
	if cause.Loss() || cause == Refill {
		s.floor = max(old.floor, next)
	}
	s.from = s.floor
	switch {
	case cause == Refill:
		s.History = Refilling
		s.Base = old.Base
	case f.Hurried && s.CanReplay(f): // otherwise the engine would resend its buffer repeatedly
		s.Endpoint = Spared
	}
	if cause.Loss() && f.Keep && old.Cursor.Set {
		s.from = max(s.floor, old.Cursor.Seq+1)
	}
	step := s.Become(Cleared)
	step.Why = fmt.Sprintf(format, args...)
	step.Cause = cause
	step.Next = s.floor
	return step
}

// forgetFloor is called when the engine may have restarted. Without a cursor no Clear follows,
// and the position of a loss in the old run would hide the first batches of the new one.
func (s *Stream) forgetFloor() {
	if !s.Cursor.Set && s.from > 0 {
		s.from = 0
		s.floor = 0
		s.requestedAgain = false
	}
}
