package ingest

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/sequence"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// due returns when the stream next needs a tick. The zero time means that it has no timer.
func (st *stream) due(now time.Time) time.Time {
	switch s := st.src; {
	case st.rep != nil:
		return now
	case st.Phase != sequence.Live || !s.engineMayBeUp() || s.replayEndpoint(st.rank) == "":
		return time.Time{}
	case st.NeedsCheck():
		return cmp.Or(st.checkAt, now)
	case !st.Cursor.Set || s.loop.cfg.ProbeAfter < 0:
		return time.Time{}
	case st.probeWait == 0:
		return now
	}
	return st.lastActivity.Add(st.probeDelay)
}

// tick runs the timeouts of the open replay request. Without one, it checks a replay endpoint that has failed,
// or probes an idle engine for lost batches (rule T5). Both delays double up to ProbeMax.
func (st *stream) tick(now time.Time) {
	l, cfg := st.src.loop, st.src.loop.cfg
	if st.Phase == sequence.Live && !st.NeedsCheck() {
		st.checkWait, st.checkAt = 0, time.Time{}
	}
	switch due := st.due(now); {
	case due.IsZero() || now.Before(due):
	case st.rep != nil:
		st.rep.tick(now)
	case st.NeedsCheck() && st.checkAt.IsZero():
		st.checkWait = min(max(2*st.checkWait, cfg.RestartBackoff), cfg.ProbeMax)
		st.checkAt = now.Add(l.jitter(st.checkWait))
	case !st.NeedsCheck() && st.probeWait == 0:
		st.probeWait, st.probeDelay = cfg.ProbeAfter, l.jitter(cfg.ProbeAfter)
	case st.flow.Watched() || cfg.Admission.Pressure().Unread: // a replay would send its backlog a second time
	case l.probes >= min(probesPerTick, l.intake.Limit(admission.Probe)):
	case st.NeedsCheck():
		l.probes++
		st.checkAt = time.Time{}
		st.do(st.Become(sequence.Checked))
	default:
		l.probes++
		st.probeWait = min(2*st.probeWait, cfg.ProbeMax)
		st.lastActivity, st.probeDelay = now, l.jitter(st.probeWait)
		st.do(st.Become(sequence.Probed))
	}
}
