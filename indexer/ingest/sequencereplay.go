package ingest

import (
	"math"
)

// RequestFrom returns the first batch to request from the replay endpoint. That is normally the cursor's own batch,
// whose content proves that the engine run is the same.
func (s *Sequencer) RequestFrom() uint64 {
	switch {
	case s.Phase == StreamFetching:
		return 0
	case s.pings() && !s.Cursor.Set:
		return math.MaxInt64 // no batch is that high, so the engine sends only the end marker
	case !s.Cursor.Set:
		return s.from
	case s.Phase == StreamChecking && s.Provisional() && !s.pings():
		return s.floor
	}
	return s.Cursor.Seq
}

// NeedsCheck reports whether the stream is waiting for its replay endpoint to recover. The caller then calls
// Become(EventChecked), with growing delays.
func (s *Sequencer) NeedsCheck() bool { return s.Provisional() || s.Endpoint != EndpointUsable }

// pings reports whether the open request is a ping: a check that only tests whether the endpoint responds.
func (s *Sequencer) pings() bool { return s.Phase == StreamChecking && s.Endpoint.Mute() }

// heard records that the endpoint has sent a reply of any kind, and reports whether the open request was a ping. The
// caller then repeats the request as a real check.
func (s *Sequencer) heard() (pinged bool) {
	pinged = s.pings()
	s.Answer.Stage = max(s.Answer.Stage, ReplayHeard)
	switch {
	case s.Cursor.Set || s.Endpoint == EndpointUnanswered:
		s.Endpoint = EndpointUsable
	case s.Endpoint == EndpointSilent: // the stream's earlier batches have yet to be replayed
		s.Endpoint = EndpointFailed
	}
	return pinged
}

// OnReply decides on a replayed batch. If the stream has a cursor, the response must begin with the cursor's batch, and
// then continue without a gap. The caller applies the batch if the Fate is FateApply, and then calls Merge.
func (s *Sequencer) OnReply(f StreamFacts, seq, digest uint64) Step {
	pinged := s.heard()
	a := &s.Answer
	c := &s.Cursor
	switch {
	case pinged:
		return s.again()
	case s.Phase == StreamChecking:
		return s.check(seq)
	case a.Stage >= ReplayBegun && seq <= a.last:
		return Step{}
	case a.Stage < ReplayBegun && c.Set && seq < c.Seq:
		return Step{}
	case a.Stage >= ReplayBegun && seq > a.last+1:
		return s.jumped(f, seq)
	case a.Stage >= ReplayBegun:
	case !c.Set && f.Held.Set && f.Held.Seq < seq: // the engine's buffer has rolled past the live batches
		s.requestedAgain = true
		return s.finish()
	case !c.Set && s.History == HistoryRefilling && seq > s.Base:
		return s.refillFailed(f)
	case !c.Set: // a late start is normal
	case seq > c.Seq:
		return s.unverified(f, CauseUnproved, "replay begins at %d, after batch %d", seq, c.Seq).failed(FailureStartedLate)
	case !c.Is(digest):
		return s.otherRun(f, CauseRestart, "batch %d has other content than before: the engine restarted", seq).failed(FailureOtherContent)
	default:
		*a = ReplayProgress{Stage: ReplayBegun, last: seq}
		*c = StreamCursor{Set: true, Seq: seq, Digest: digest}
		return Step{Fate: FateProof}
	}
	s.Answer = ReplayProgress{Stage: ReplayProgressed, last: seq}
	s.attempts = 0
	return Step{Fate: FateApply}
}

// OnDump decides on a reply that has the engine's whole cache as of batch seq. A dump that is ahead of the cursor
// replaces the slots' content, so it needs no proof of the engine run, and no batch is missing afterwards.
func (s *Sequencer) OnDump(f StreamFacts, seq, digest uint64) Step {
	switch {
	case s.Phase == StreamChecking: // a dump has the effects of all batches from 0 on
		return s.OnReply(f, 0, digest)
	case s.Cursor.Set && seq <= s.Cursor.Seq:
		return s.OnReply(f, seq, digest)
	}
	s.heard()
	s.Cursor = StreamCursor{Set: true, Seq: seq, Digest: digest}
	s.History = HistoryComplete
	s.Gapped = false
	s.Answer = ReplayProgress{Stage: ReplayProgressed, last: seq}
	s.attempts = 0
	s.requestedAgain = false
	return Step{Fate: FateApply}
}

// jumped handles a response that skips batches. Single replies can get lost, so the request is repeated. Only a second
// jump at the same place shows that the engine lacks those batches.
func (s *Sequencer) jumped(f StreamFacts, seq uint64) Step {
	if here := (OptionalSeq{true, s.Cursor.Seq}); s.hole != here {
		s.hole = here
		return s.again()
	}
	return s.Clear(f, CauseGap, seq, "batches %d to %d are missing in the replay", s.Cursor.Seq+1, seq-1).failed(FailureHole)
}

// check handles a reply to a check, which is never applied. The stream starts over only after a complete response
// with older batches, so that a failing endpoint costs no blocks.
func (s *Sequencer) check(seq uint64) Step {
	older := s.Provisional() && seq < s.Base
	if s.Answer.Stage < ReplayBegun && s.Cursor.Set && !older {
		return s.nothingOlder()
	}
	s.Answer = ReplayProgress{Stage: ReplayBegun, last: max(s.Answer.last, seq)}
	return Step{}
}

// nothingOlder ends a check that has found no batch before the stream's first. The stream stops waiting for such
// batches.
func (s *Sequencer) nothingOlder() Step {
	if s.Provisional() {
		s.History = HistoryLate
	}
	return s.Become(EventDismissed)
}

// refillFailed handles a stream that was cleared to replay older batches, and now cannot get even those that it had.
func (s *Sequencer) refillFailed(f StreamFacts) Step {
	return s.Clear(f, CauseGap, 0, "the stream started over for older batches, but cannot replay batch %d again", s.Base)
}

// OnEnd handles the marker that ends a response. The replay is finished if it has reached the buffered live batches.
// Otherwise it is repeated, or fails.
func (s *Sequencer) OnEnd(f StreamFacts) Step {
	pinged := s.heard()
	switch stage := s.Answer.Stage; {
	case pinged:
		return s.again()
	case s.Phase == StreamChecking && s.Provisional() && stage == ReplayBegun:
		return s.Clear(f, CauseRefill, 0, "batches before %d can be replayed now", s.Base)
	case s.Phase == StreamChecking && s.Cursor.Set:
		return s.nothingOlder()
	case s.Phase == StreamChecking:
		s.Endpoint = EndpointUsable
		return s.Become(EventJoined)
	case s.Cursor.Set && stage < ReplayBegun && f.Dumps: // the engine's recovery endpoint lags behind its events
		return s.retry(f, FailureEmpty)
	case s.Cursor.Set && stage < ReplayBegun:
		step := s.unverified(f, CauseRestart, "replay has nothing from batch %d on", s.Cursor.Seq)
		if step.Cause.Loss() {
			s.Endpoint = EndpointFailed
		}
		return step.failed(FailureEmpty)
	case s.Phase == StreamProbing, !s.Cursor.Set, s.caughtUp(f):
		return s.finish()
	case stage == ReplayProgressed: // batches were published meanwhile
		return s.again()
	}
	return s.retry(f, FailureEndedEarly)
}

// OnOversize handles a reply above the message limit, which ends the response. Later requests begin after it.
func (s *Sequencer) OnOversize(f StreamFacts, seq uint64) Step {
	const why = "batch %d exceeds --max-message"
	pinged := s.heard()
	switch c := s.Cursor; {
	case pinged:
		return s.again()
	case s.Phase == StreamChecking:
		if !c.Set || s.Provisional() {
			s.floor = max(s.floor, seq+1)
			s.from = max(s.from, seq+1)
		}
		return s.giveUp(f, FailureTooLarge)
	case seq < s.RequestFrom(): // the endpoint ignores what is requested
		return s.giveUp(f, FailureTooLarge)
	case c.Set && s.Answer.Stage < ReplayBegun:
		return s.unverified(f, CauseUnproved, why, seq).failed(FailureTooLarge)
	}
	return s.Clear(f, CauseOversized, seq+1, why, seq).failed(FailureTooLarge)
}

// OnOtherTopic handles a reply with another engine's topic. replaced is true if the registered engine has replied
// before.
func (s *Sequencer) OnOtherTopic(f StreamFacts, replaced bool) Step {
	s.heard()
	if s.Phase == StreamProbing && replaced {
		s.Endpoint = EndpointFailed
		return s.Clear(f, CauseRestart, 0, "another engine answers at the replay endpoint").failed(FailureOtherContent)
	}
	return s.giveUp(f, FailureOtherContent)
}

// OnTimeout handles a response that has stalled, or a request that could not be sent. A publisher drops the end
// marker along with replies if they are read too slowly, so a stalled response never counts as complete.
func (s *Sequencer) OnTimeout(f StreamFacts, unsent bool) Step {
	stage := s.Answer.Stage
	switch {
	case stage == ReplayUnheard && s.CanReplay(f):
		s.Endpoint = EndpointUnanswered
	case stage == ReplayUnheard:
		s.Endpoint = EndpointSilent
	}
	if s.Phase == StreamChecking && s.History == HistoryDeferred {
		s.History = HistoryShort
	}
	switch {
	case unsent:
		return s.giveUp(f, FailureUnreachable)
	case s.Phase == StreamProbing && stage == ReplayProgressed: // the stream was behind, and may still be
		return s.Become(EventSkipped)
	case !s.Phase.Replays():
		return s.Become(EventDismissed)
	case stage == ReplayProgressed:
		return s.again()
	case stage == ReplayBegun:
		return s.retry(f, FailureEndedEarly)
	}
	return s.retry(f, FailureNoReply)
}

// Merge ends a replay as soon as it has reached the buffered live batches, without waiting for the end marker.
func (s *Sequencer) Merge(f StreamFacts) Step {
	if s.Phase.Replays() && s.Answer.Stage >= ReplayBegun && s.reachedHeld(f) {
		return s.finish()
	}
	return Step{}
}

// caughtUp reports whether the buffered batches, or the next live one, continue the cursor.
func (s *Sequencer) caughtUp(f StreamFacts) bool {
	if s.unread.Set && s.Cursor.Seq < s.unread.Seq {
		return false
	}
	return !f.Held.Set || f.Held.Seq <= s.Cursor.Seq+1
}

// reachedHeld reports whether batches are buffered, and continue the cursor.
func (s *Sequencer) reachedHeld(f StreamFacts) bool { return f.Held.Set && s.caughtUp(f) }

// finish ends a successful replay, which has also proved the engine run.
func (s *Sequencer) finish() Step {
	s.Broken = false
	s.hole = OptionalSeq{}
	s.unread = OptionalSeq{}
	return s.Become(EventFinished)
}

// again repeats the request without counting an attempt.
func (s *Sequencer) again() Step {
	s.Answer = ReplayProgress{}
	return Step{Ask: true}
}

// retry counts an attempt without progress, and repeats the request or gives up.
func (s *Sequencer) retry(f StreamFacts, failure ReplayFailure) Step {
	s.attempts++
	if s.attempts < f.Attempts {
		return s.again()
	}
	return s.giveUp(f, failure)
}

// giveUp ends a failed replay. The stream continues as if it had no replay endpoint.
func (s *Sequencer) giveUp(f StreamFacts, failure ReplayFailure) (step Step) {
	if !s.Phase.Replays() {
		return s.Become(EventDismissed).failed(failure)
	}
	if s.Endpoint == EndpointUnanswered {
		s.Endpoint = EndpointSilent
	} else {
		s.Endpoint = EndpointFailed
	}
	const why = "replay failed (%v)"
	switch {
	case f.Dumps && s.Cursor.Set:
		step = s.bypass(s.Become(EventAbandoned))
	case f.Dumps:
		step = s.Become(EventAbandoned)
	case s.History == HistoryRefilling:
		step = s.refillFailed(f)
	case !s.Cursor.Set && !f.Overflowed:
		step = s.Become(EventAbandoned)
	case s.Cursor.Set && s.Phase != StreamProving && s.reachedHeld(f):
		step = s.Become(EventAbandoned)
	case s.unread.Set:
		step = s.Clear(f, CauseUnreadable, s.unread.Seq+1, why, failure)
	case s.Answer.Stage >= ReplayBegun, s.Phase != StreamProving && s.Proved(f):
		step = s.Clear(f, CauseGap, 0, why, failure)
	default:
		step = s.Clear(f, CauseUnproved, 0, why, failure)
	}
	return step.failed(failure)
}

// unverified clears the stream after a response that lacks the cursor's batch. If live batches are waiting on an
// unbroken connection, the engine run is still the same, and the cause is a gap. If not, the engine may have restarted,
// and the cause is the argument otherwise.
func (s *Sequencer) unverified(f StreamFacts, otherwise ClearCause, format string, args ...any) Step {
	joinedLate := s.Phase == StreamJoining && f.Held.Set && otherwise == CauseUnproved
	if s.Proved(f) && (s.Phase == StreamRecovering || joinedLate) {
		return s.Clear(f, CauseGap, 0, format, args...)
	}
	return s.otherRun(f, otherwise, format, args...)
}

// otherRun clears the stream because a replay may have come from another engine run. The subscription can still hold
// batches of the old run with matching sequences, so the caller reopens it. A socket that engines push to is shared,
// and stays open. Lower sequences are expected next on that socket, and must not count as a second restart.
func (s *Sequencer) otherRun(f StreamFacts, cause ClearCause, format string, args ...any) Step {
	if !f.Pushed || !f.Held.Set {
		s.Arrived = OptionalSeq{}
	}
	step := s.Clear(f, cause, 0, format, args...)
	step.Resubscribe = !f.Pushed
	return step
}

// The decisions for an engine that can dump its cache (StreamFacts.Dumps).

// NeedsDump reports whether the stream has missed batches. The caller then calls Become(EventFetched), with growing delays.
func (s *Sequencer) NeedsDump() bool {
	return s.Gapped || s.History != HistoryComplete || !s.Cursor.Set
}

// OnBusy records that the engine has refused the request because of its load. OnTimeout follows.
func (s *Sequencer) OnBusy() { s.heard() }

// OnCache reports whether the caller is to load a dump as of batch seq in pieces. The request then stays open until
// OnLoaded. Otherwise the caller passes the dump to OnDump, and ends the response.
func (s *Sequencer) OnCache(seq uint64) bool {
	applied := s.Cursor.Set && seq <= s.Cursor.Seq
	if s.Phase == StreamChecking || s.Phase != StreamFetching && applied {
		return false
	}
	if s.Phase == StreamProbing {
		s.Become(EventSkipped)
	}
	s.Endpoint = EndpointUsable
	s.Answer = ReplayProgress{Stage: ReplayHeard}
	return true
}

// OnLoad must be called before the first piece of a dump. Live batches are buffered from here on. The stream is Gapped
// until OnLoaded, so that an interrupted load leads to another dump.
func (s *Sequencer) OnLoad(seq, digest uint64) {
	s.Become(EventSkipped)
	s.Cursor = StreamCursor{Set: true, Seq: seq, Digest: digest}
	s.History = HistoryComplete
	s.Gapped = true
}

// OnLoaded must be called after the last piece of a dump, and ends the response.
func (s *Sequencer) OnLoaded(f StreamFacts) Step {
	s.Answer = ReplayProgress{Stage: ReplayProgressed, last: s.Cursor.Seq}
	s.attempts = 0
	s.requestedAgain = false
	s.Gapped = false
	return s.OnEnd(f)
}

// bypass lets the stream continue with its blocks although batches may be missing. The stream is Gapped until a dump of
// the engine's cache corrects the blocks.
func (s *Sequencer) bypass(step Step) Step {
	step.Bypassed = !s.Gapped || step.Event != 0
	s.Gapped = true
	s.Broken = false
	s.hole = OptionalSeq{}
	s.unread = OptionalSeq{}
	return step
}
