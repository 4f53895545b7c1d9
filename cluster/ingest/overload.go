package ingest

import (
	"errors"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// A replay timeout can clear a worker's blocks, so it must indicate a slow engine and not an overloaded node.
// Stalls of the loop, replies that it has not read yet, and a shortage of file descriptors therefore do not
// count against a replay.

const (
	// probesPerTick limits a loop's probes per tick. A busy loop ticks less often, and so probes less.
	probesPerTick = 128
)

// noteTick begins a tick. If the tick is late by Config.Tick or more, it extends the timeouts by that delay.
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

// extended postpones a deadline by the given duration, but not beyond limit.
func extended(deadline time.Time, by time.Duration, limit time.Time) time.Time {
	if deadline.Add(by).After(limit) {
		return limit
	}
	return deadline.Add(by)
}

// isShortage reports whether err is a local resource shortage, and thus no fault of the endpoint.
func isShortage(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.ENOBUFS) || errors.Is(err, syscall.ENOMEM)
}

// excused reports whether an overdue replay should get more time. That is the case if it has replies that the
// loop has not read yet. It is also the case if the node is full, or another engine has recently responded slowly,
// which suggests congestion on a shared path. A new request would only add load.
func (r *replay) excused(now time.Time) bool {
	if r.err != nil || r.stuck || now.Sub(r.deadline) >= admission.MaxExtension {
		return false
	}
	l := r.st.src.loop
	congested := l.cfg.Admission.Pressure().Level >= admission.Full || l.slow.source != r.st.src.spec.ID && now.Sub(l.slow.at) < 2*l.cfg.ReplayTimeout
	return congested && r.st.Phase.Replays() || !r.sock.Idle()
}

// slowResponse records a loop's latest slow response from any replay endpoint.
type slowResponse struct {
	at     time.Time
	source uint64
}

// responded records a slowResponse if the wait that began at since took over a quarter of ReplayTimeout.
func (r *replay) responded(since time.Time) {
	l := r.st.src.loop
	if now := l.tl.Now(); now.Sub(since) > l.cfg.ReplayTimeout/4 {
		l.slow = slowResponse{now, r.st.src.spec.ID}
	}
}
