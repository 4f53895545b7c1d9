package ingest

import (
	"errors"
	"syscall"
	"time"
)

// A timeout clears a worker's blocks, so it must measure the engine and not this node. Time in
// which the loop did not run, replies that it has not read yet, and a lack of descriptors
// therefore never count against a replay.

const (
	// probesPerTick paces the probes of one loop. Ticks of a busy loop are rarer, and so are its probes.
	probesPerTick = 128
	// maxExcused bounds how long an overdue replay is waited for.
	maxExcused = time.Minute
)

// noteTick begins a tick, and extends the timeouts by the time for which it is overdue.
func (l *loop) noteTick(now time.Time) {
	l.probes = 0
	late := now.Sub(l.tickDue)
	if l.tickDue.IsZero() || late < l.cfg.Tick {
		return
	}
	for _, s := range l.sources {
		for _, st := range s.streams {
			if r := st.rep; r != nil {
				r.deadline = extended(r.deadline, late, now.Add(l.cfg.ReplayTimeout))
			}
		}
		for _, sl := range s.slots {
			sl.adoption.deadline = extended(sl.adoption.deadline, late, now.Add(l.cfg.AdoptTimeout))
		}
	}
}

// extended postpones a deadline, but not beyond that of a timeout which starts now.
func extended(deadline time.Time, by time.Duration, limit time.Time) time.Time {
	if deadline = deadline.Add(by); deadline.After(limit) {
		return limit
	}
	return deadline
}

// isShortage reports an error of opening a socket that says nothing about the endpoint.
func isShortage(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.ENOBUFS) || errors.Is(err, syscall.ENOMEM)
}

// excused reports that an overdue replay is not to blame: it has replies that the loop has not
// read yet, or other engines respond slowly too, so the delay is on the shared path. Asking again
// would only add load.
func (r *replay) excused(now time.Time) bool {
	if r.err != nil || r.stuck || now.Sub(r.deadline) >= maxExcused {
		return false
	}
	l := r.st.src.loop
	congested := l.slow.source != r.st.src.spec.ID && now.Sub(l.slow.at) < 2*l.cfg.ReplayTimeout
	return congested && r.st.Phase.Replays() || !r.sock.Idle()
}

// slowResponse is the latest response of a replay endpoint that came late.
type slowResponse struct {
	at     time.Time
	source uint64
}

// responded notes the end of a wait for the engine that began at since.
func (r *replay) responded(since time.Time) {
	l := r.st.src.loop
	if now := l.tl.Now(); now.Sub(since) > l.cfg.ReplayTimeout/4 {
		l.slow = slowResponse{now, r.st.src.spec.ID}
	}
}
