package ingest

import (
	"github.com/kvcluster/kvcluster/cluster/ingest/internal/diagnose"
	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
)

// rebase carries out a step that breaks the stream's continuity. Its slots begin new incarnations. They are
// only marked as degraded if the engine run is provably the same and the policy is KeepOnLoss.
func (st *stream) rebase(step sequence.Step) {
	s, cause, why := st.src, step.Cause, step.Why
	if step.Resubscribe {
		s.closeSocket()
		st.held.clear()
		defer s.open()
	}
	switch {
	case cause.Loss():
		s.n.Losses++
		s.fail("%s", why)
		if s.loop.cfg.OnLoss != KeepOnLoss {
			s.lastError.Text += ": what the worker held before does not count any more"
		}
	case cause == sequence.Unproved:
		s.n.Restarts++
		s.fail("%s", why)
	case cause == sequence.Refill:
		s.n.Refills++
		s.lastNote = s.message("%s", why)
	default: // earlier errors concern the previous engine run
		s.n.Restarts++
		s.lastError, s.lastNote = diagnose.Message{}, s.message("the stream started over, as after an engine restart (%s)", why)
	}
	for _, sl := range st.slots {
		sl.Missed = sl.Missed && cause.Loss()
		sl.clear(cause, why)
	}
	st.dropHeldBefore(step.Next)
	st.seen.Reset()
	st.rebased = s.loop.tl.Now()
	if s.engineMayBeUp() && st.Phase == sequence.Idle {
		st.join()
	}
}
