package sequence

import "math"

// RequestFrom returns the first batch to request.
func (s *Stream) RequestFrom() uint64 {
	switch {
	case s.Phase == Fetching:
		return 0
	case s.pings() && !s.Cursor.Set:
		return math.MaxInt64 // only the end marker
	case !s.Cursor.Set:
		return s.from
	case s.Phase == Checking && s.Provisional() && !s.pings():
		return s.floor
	}
	return s.Cursor.Seq
}

// NeedsCheck reports whether the stream is waiting for its replay endpoint to recover. The caller then calls
// Become(Checked), with growing delays.
func (s *Stream) NeedsCheck() bool { return s.Provisional() || s.Endpoint != Usable }

// pings reports whether the open request is a ping: a check that only tests whether the endpoint responds.
func (s *Stream) pings() bool { return s.Phase == Checking && s.Endpoint.Mute() }

// heard records a reply of any kind, and reports whether it responds to a ping. The real check then follows.
func (s *Stream) heard() (pinged bool) {
	pinged = s.pings()
	s.Answer.Stage = max(s.Answer.Stage, Heard)
	switch {
	case s.Cursor.Set || s.Endpoint == Unanswered:
		s.Endpoint = Usable
	case s.Endpoint == Silent: // its history has yet to be replayed
		s.Endpoint = Failed
	}
	return pinged
}

// OnReply decides on a replayed batch. The caller applies it if the Fate is Apply, and then calls Merge.
func (s *Stream) OnReply(f Facts, seq, digest uint64) Step {
	pinged := s.heard()
	a := &s.Answer
	c := &s.Cursor
	switch {
	case pinged:
		return s.again()
	case s.Phase == Checking:
		return s.check(seq)
	case a.Stage >= Begun && seq <= a.last:
		return Step{}
	case a.Stage < Begun && c.Set && seq < c.Seq:
		return Step{}
	case a.Stage >= Begun && seq > a.last+1:
		return s.jumped(f, seq)
	case a.Stage >= Begun:
	case !c.Set && f.Held.Set && f.Held.Seq < seq: // the engine's buffer has rolled past the live batches
		s.requestedAgain = true
		return s.finish()
	case !c.Set && s.History == Refilling && seq > s.Base:
		return s.refillFailed(f)
	case !c.Set: // a late start is normal
	case seq > c.Seq:
		return s.unverified(f, Unproved, "replay begins at %d, after batch %d", seq, c.Seq).failed(StartedLate)
	case !c.Is(digest):
		return s.otherRun(f, Restart, "batch %d has other content than before: the engine restarted", seq).failed(OtherContent)
	default:
		*a = Answer{Stage: Begun, last: seq}
		*c = Cursor{Set: true, Seq: seq, Digest: digest}
		return Step{Fate: Proof}
	}
	s.Answer = Answer{Stage: Progressed, last: seq}
	s.attempts = 0
	return Step{Fate: Apply}
}

// OnDump decides on a reply with the engine's whole cache as of batch seq. One that is ahead of the cursor
// needs no proof, and leaves nothing missed.
func (s *Stream) OnDump(f Facts, seq, digest uint64) Step {
	switch {
	case s.Phase == Checking: // it has the effects of the oldest batches
		return s.OnReply(f, 0, digest)
	case s.Cursor.Set && seq <= s.Cursor.Seq:
		return s.OnReply(f, seq, digest)
	}
	s.heard()
	s.Cursor = Cursor{Set: true, Seq: seq, Digest: digest}
	s.History = Complete
	s.Gapped = false
	s.Answer = Answer{Stage: Progressed, last: seq}
	s.attempts = 0
	s.requestedAgain = false
	return Step{Fate: Apply}
}

// jumped handles a jump inside a response. Replies get lost, so only a second jump at the same place is a loss.
func (s *Stream) jumped(f Facts, seq uint64) Step {
	if here := (Mark{true, s.Cursor.Seq}); s.hole != here {
		s.hole = here
		return s.again()
	}
	return s.Clear(f, Gap, seq, "batches %d to %d are missing in the replay", s.Cursor.Seq+1, seq-1).failed(Hole)
}

// check handles a reply to a check, which is never applied. The stream starts over only after a complete response
// with older batches, so that a failing endpoint costs no blocks.
func (s *Stream) check(seq uint64) Step {
	older := s.Provisional() && seq < s.Base
	if s.Answer.Stage < Begun && s.Cursor.Set && !older {
		return s.nothingOlder()
	}
	s.Answer = Answer{Stage: Begun, last: max(s.Answer.last, seq)}
	return Step{}
}

func (s *Stream) nothingOlder() Step {
	if s.Provisional() {
		s.History = Late
	}
	return s.Become(Dismissed)
}

func (s *Stream) refillFailed(f Facts) Step {
	return s.Clear(f, Gap, 0, "the stream started over for older batches, but cannot replay batch %d again", s.Base)
}

// OnEnd handles the end marker.
func (s *Stream) OnEnd(f Facts) Step {
	pinged := s.heard()
	switch stage := s.Answer.Stage; {
	case pinged:
		return s.again()
	case s.Phase == Checking && s.Provisional() && stage == Begun:
		return s.Clear(f, Refill, 0, "batches before %d can be replayed now", s.Base)
	case s.Phase == Checking && s.Cursor.Set:
		return s.nothingOlder()
	case s.Phase == Checking:
		s.Endpoint = Usable
		return s.Become(Joined)
	case s.Cursor.Set && stage < Begun && f.Dumps: // its recovery lags behind its events
		return s.retry(f, Empty)
	case s.Cursor.Set && stage < Begun:
		step := s.unverified(f, Restart, "replay has nothing from batch %d on", s.Cursor.Seq)
		if step.Cause.Loss() {
			s.Endpoint = Failed
		}
		return step.failed(Empty)
	case s.Phase == Probing, !s.Cursor.Set, s.caughtUp(f):
		return s.finish()
	case stage == Progressed: // batches were published meanwhile
		return s.again()
	}
	return s.retry(f, EndedEarly)
}

// OnOversize handles a reply above the message limit, which ends the response. Later requests begin after it.
func (s *Stream) OnOversize(f Facts, seq uint64) Step {
	const why = "batch %d exceeds --max-message"
	pinged := s.heard()
	switch c := s.Cursor; {
	case pinged:
		return s.again()
	case s.Phase == Checking:
		if !c.Set || s.Provisional() {
			s.floor = max(s.floor, seq+1)
			s.from = max(s.from, seq+1)
		}
		return s.giveUp(f, TooLarge)
	case seq < s.RequestFrom(): // the endpoint ignores what is requested
		return s.giveUp(f, TooLarge)
	case c.Set && s.Answer.Stage < Begun:
		return s.unverified(f, Unproved, why, seq).failed(TooLarge)
	}
	return s.Clear(f, Oversized, seq+1, why, seq).failed(TooLarge)
}

// OnOtherTopic handles a reply with another engine's topic. replaced is true if the registered engine has replied
// before.
func (s *Stream) OnOtherTopic(f Facts, replaced bool) Step {
	s.heard()
	if s.Phase == Probing && replaced {
		s.Endpoint = Failed
		return s.Clear(f, Restart, 0, "another engine answers at the replay endpoint").failed(OtherContent)
	}
	return s.giveUp(f, OtherContent)
}

// OnTimeout handles a response that has stalled, or a request that could not be sent. A publisher drops the end
// marker along with replies if they are read too slowly, so a stalled response never counts as complete.
func (s *Stream) OnTimeout(f Facts, unsent bool) Step {
	stage := s.Answer.Stage
	switch {
	case stage == Unheard && s.CanReplay(f):
		s.Endpoint = Unanswered
	case stage == Unheard:
		s.Endpoint = Silent
	}
	if s.Phase == Checking && s.History == Deferred {
		s.History = Short
	}
	switch {
	case unsent:
		return s.giveUp(f, Unreachable)
	case s.Phase == Probing && stage == Progressed: // the stream was behind, and may still be
		return s.Become(Skipped)
	case !s.Phase.Replays():
		return s.Become(Dismissed)
	case stage == Progressed:
		return s.again()
	case stage == Begun:
		return s.retry(f, EndedEarly)
	}
	return s.retry(f, NoReply)
}

// Merge ends a replay that has reached the buffered live batches.
func (s *Stream) Merge(f Facts) Step {
	if s.Phase.Replays() && s.Answer.Stage >= Begun && s.reachedHeld(f) {
		return s.finish()
	}
	return Step{}
}

// caughtUp reports whether the buffered batches, or the next live one, continue the cursor.
func (s *Stream) caughtUp(f Facts) bool {
	if s.unread.Set && s.Cursor.Seq < s.unread.Seq {
		return false
	}
	return !f.Held.Set || f.Held.Seq <= s.Cursor.Seq+1
}

// reachedHeld reports whether batches are buffered, and continue the cursor.
func (s *Stream) reachedHeld(f Facts) bool { return f.Held.Set && s.caughtUp(f) }

func (s *Stream) finish() Step {
	s.Broken = false
	s.hole = Mark{}
	s.unread = Mark{}
	return s.Become(Finished)
}

// again repeats the request without counting an attempt.
func (s *Stream) again() Step {
	s.Answer = Answer{}
	return Step{Ask: true}
}

// retry counts an attempt without progress, and repeats the request or gives up.
func (s *Stream) retry(f Facts, failure Failure) Step {
	s.attempts++
	if s.attempts < f.Attempts {
		return s.again()
	}
	return s.giveUp(f, failure)
}

// giveUp ends a failed replay. The stream continues as if it had no replay endpoint.
func (s *Stream) giveUp(f Facts, failure Failure) (step Step) {
	if !s.Phase.Replays() {
		return s.Become(Dismissed).failed(failure)
	}
	if s.Endpoint == Unanswered {
		s.Endpoint = Silent
	} else {
		s.Endpoint = Failed
	}
	const why = "replay failed (%v)"
	switch {
	case f.Dumps && s.Cursor.Set:
		step = s.bypass(s.Become(Abandoned))
	case f.Dumps:
		step = s.Become(Abandoned)
	case s.History == Refilling:
		step = s.refillFailed(f)
	case !s.Cursor.Set && !f.Overflowed:
		step = s.Become(Abandoned)
	case s.Cursor.Set && s.Phase != Proving && s.reachedHeld(f):
		step = s.Become(Abandoned)
	case s.unread.Set:
		step = s.Clear(f, Unreadable, s.unread.Seq+1, why, failure)
	case s.Answer.Stage >= Begun, s.Phase != Proving && s.Proved(f):
		step = s.Clear(f, Gap, 0, why, failure)
	default:
		step = s.Clear(f, Unproved, 0, why, failure)
	}
	return step.failed(failure)
}

// unverified handles a response that lacks the cursor's batch. If live batches are waiting on an unbroken
// connection, the engine run is still the same and this is a gap. If not, it starts over with the given cause.
func (s *Stream) unverified(f Facts, otherwise Cause, format string, args ...any) Step {
	joinedLate := s.Phase == Joining && f.Held.Set && otherwise == Unproved
	if s.Proved(f) && (s.Phase == Recovering || joinedLate) {
		return s.Clear(f, Gap, 0, format, args...)
	}
	return s.otherRun(f, otherwise, format, args...)
}

// otherRun starts over because a replay may have come from another engine run. The subscription can still hold
// batches of the old run with matching sequences, so it is reopened. A socket that engines push to is shared and
// stays open. There, lower sequences are expected next, and must not count as a second restart.
func (s *Stream) otherRun(f Facts, cause Cause, format string, args ...any) Step {
	if !f.Pushed || !f.Held.Set {
		s.Arrived = Mark{}
	}
	step := s.Clear(f, cause, 0, format, args...)
	step.Resubscribe = !f.Pushed
	return step
}
