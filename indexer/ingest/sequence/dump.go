package sequence

// The decisions for an engine that can dump its cache (Facts.Dumps).

// NeedsDump reports whether the stream has missed batches. The caller then calls Become(Fetched), with growing delays.
func (s *Stream) NeedsDump() bool { return s.Gapped || s.History != Complete || !s.Cursor.Set }

// OnBusy records that the engine has refused the request because of its load. OnTimeout follows.
func (s *Stream) OnBusy() { s.heard() }

// OnCache reports whether a dump as of batch seq is to be loaded in pieces. The request then stays open until
// OnLoaded. Otherwise the caller passes the dump to OnDump, and ends the response.
func (s *Stream) OnCache(seq uint64) bool {
	applied := s.Cursor.Set && seq <= s.Cursor.Seq
	if s.Phase == Checking || s.Phase != Fetching && applied {
		return false
	}
	if s.Phase == Probing {
		s.Become(Skipped)
	}
	s.Endpoint = Usable
	s.Answer = Answer{Stage: Heard}
	return true
}

// OnLoad precedes the first piece. Live batches wait from here on. A load that is interrupted leaves a gap.
func (s *Stream) OnLoad(seq, digest uint64) {
	s.Become(Skipped)
	s.Cursor = Cursor{Set: true, Seq: seq, Digest: digest}
	s.History = Complete
	s.Gapped = true
}

// OnLoaded follows the last piece, and ends the response.
func (s *Stream) OnLoaded(f Facts) Step {
	s.Answer = Answer{Stage: Progressed, last: s.Cursor.Seq}
	s.attempts = 0
	s.requestedAgain = false
	s.Gapped = false
	return s.OnEnd(f)
}

// bypass lets the stream continue with its blocks, although batches may be missing.
func (s *Stream) bypass(step Step) Step {
	step.Bypassed = !s.Gapped || step.Event != 0
	s.Gapped = true
	s.Broken = false
	s.hole = Mark{}
	s.unread = Mark{}
	return step
}
