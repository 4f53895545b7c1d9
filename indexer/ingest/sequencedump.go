package ingest

// The decisions for an engine that can dump its cache (Facts.Dumps).

// NeedsDump reports whether the stream has missed batches. The caller then calls Become(Fetched), with growing delays.
func (s *Sequencer) NeedsDump() bool {
	return s.Gapped || s.History != HistoryComplete || !s.Cursor.Set
}

// OnBusy records that the engine has refused the request because of its load. OnTimeout follows.
func (s *Sequencer) OnBusy() { s.heard() }

// OnCache reports whether a dump as of batch seq is to be loaded in pieces. The request then stays open until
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

// OnLoad precedes the first piece. Live batches wait from here on. A load that is interrupted leaves a gap.
func (s *Sequencer) OnLoad(seq, digest uint64) {
	s.Become(EventSkipped)
	s.Cursor = StreamCursor{Set: true, Seq: seq, Digest: digest}
	s.History = HistoryComplete
	s.Gapped = true
}

// OnLoaded follows the last piece, and ends the response.
func (s *Sequencer) OnLoaded(f StreamFacts) Step {
	s.Answer = ReplayProgress{Stage: ReplayProgressed, last: s.Cursor.Seq}
	s.attempts = 0
	s.requestedAgain = false
	s.Gapped = false
	return s.OnEnd(f)
}

// bypass lets the stream continue with its blocks, although batches may be missing.
func (s *Sequencer) bypass(step Step) Step {
	step.Bypassed = !s.Gapped || step.Event != 0
	s.Gapped = true
	s.Broken = false
	s.hole = OptionalSeq{}
	s.unread = OptionalSeq{}
	return step
}
