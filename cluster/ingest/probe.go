package ingest

import "time"

// tickRefill asks a stream that began late for older batches.
func (st *stream) tickRefill(now time.Time) {
	if !st.short || st.state != live || !st.src.mayBeThere() || now.Before(st.refillAt) {
		return
	}
	l := st.src.loop
	st.refillAt = now.Add(l.jitter(l.cfg.ProbeMax))
	st.begin(refill)
}

// tickProbe asks a silent stream whether it has lost something (rule T5). One that has no
// batch yet, because its engine was not asked in the hurry of repeated restarts, is asked
// for everything. So is one whose replay endpoint was silent, once that responds again.
func (st *stream) tickProbe(now time.Time) {
	s := st.src
	cfg := s.loop.cfg
	if cfg.ProbeAfter < 0 || st.state != live || st.rep != nil || !s.mayBeThere() || st.conflict != nil || s.replayEndpoint(st.rank) == "" {
		return
	}
	unanswered := st.noReplay && st.replaySilent
	if !st.cur.set && !unanswered && (!st.hurried || st.rebasedLately()) {
		return
	}
	if st.probeWait == 0 {
		st.probeWait = cfg.ProbeAfter
		st.probeDelay = s.loop.jitter(st.probeWait)
	}
	if now.Sub(st.heard) < st.probeDelay || s.loop.probes >= probesPerTick {
		return
	}
	s.loop.probes++
	st.probeWait = min(2*st.probeWait, cfg.ProbeMax)
	st.probeDelay = s.loop.jitter(st.probeWait)
	st.heard = now
	if !st.cur.set && !unanswered {
		st.noReplay, st.hurried = false, false
		st.begin(join)
	} else {
		st.begin(probe)
	}
	st.settle()
}
