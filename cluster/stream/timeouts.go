package stream

import (
	"cmp"
	"errors"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/stream/internal/diagnose"
	"github.com/kvcluster/kvcluster/indexer/ingest"
)

// A replay timeout can clear a worker's blocks, so it must indicate a slow engine and not an overloaded node.
// Stalls of the loop, replies that it has not read yet, and a shortage of file descriptors therefore do not
// count against a replay.

// probesPerTick limits a loop's probes per tick. A busy loop ticks less often, and so probes less.
const probesPerTick = 128

// A gap shows only when a later batch arrives, so an idle stream is probed: a replay request asks the engine for any
// batches after the cursor. The first probe after a batch or a reconnection finds most losses. Later probes can only
// find a single lost batch, and each costs a connection. They therefore wait probeBackoff times as long, or longer if
// the node would exceed idleProbeRate probes per second.
//
// A replay endpoint that has failed is checked at least once per maxCheckWait.
const (
	probeBackoff  = 4
	idleProbeRate = 50
	maxCheckWait  = time.Minute
)

// idleProbeWait returns the time between the later probes of an idle stream. It assumes that all loops have as many
// sources as this one.
func (l *loop) idleProbeWait() time.Duration {
	round := time.Duration(len(l.sources)*l.cfg.Loops) * time.Second / idleProbeRate
	return min(max(probeBackoff*l.cfg.ProbeAfter, round), l.cfg.ProbeMax)
}

// isShortage reports whether err is a local resource shortage, and thus no fault of the endpoint.
func isShortage(err error) bool {
	return errorKind(err) == diagnose.OpenFiles || errors.Is(err, syscall.ENOBUFS) || errors.Is(err, syscall.ENOMEM)
}

// overloaded reports whether this node reads its sockets late. An engine's silence then proves nothing.
func (l *loop) overloaded() bool {
	p := l.cfg.Admission.Pressure()
	return l.stalled || p.Unread || p.Level >= admission.Full
}

// excused reports whether the time since the previous tick is left out of the replay's timeout, because the engine may
// not be to blame:
//
//   - The loop was stalled, or has replies that it has not read yet.
//   - The node is overloaded, or another engine has recently responded slowly, which suggests congestion on a shared
//     path. A new request would only add load.
func (r *replay) excused(now time.Time) bool {
	l := r.st.src.loop
	if r.err != nil || r.stuck {
		return false
	}
	othersSlow := l.slow.source != r.st.src.spec.ID && now.Sub(l.slow.at) < 2*l.cfg.ReplayTimeout
	congested := (l.overloaded() || othersSlow) && r.st.Phase.Replays()
	return l.stalled || congested || !r.sock.Idle()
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

// due returns when the stream next needs a tick. The zero time means that it has no timer.
func (st *stream) due(now time.Time) time.Time {
	due := st.requestDue(now)
	if st.Phase != ingest.StreamLive || !st.dumps.wanted() {
		return due
	}
	if at := cmp.Or(st.dumps.fetch.at, now); due.IsZero() || at.Before(due) {
		return at
	}
	return due
}

// requestDue returns when the stream's open replay request, next probe or next check needs a tick, or the zero time if
// none does. Unlike due, it ignores requests for dumps.
func (st *stream) requestDue(now time.Time) time.Time {
	switch s := st.src; {
	case st.rep != nil:
		return now
	case st.Phase != ingest.StreamLive || !s.engineMayBeUp() || s.replayEndpoint(st.rank) == "":
		return time.Time{}
	case st.dumps.available() && st.NeedsDump(): // see dumpRecovery.tick
		return time.Time{}
	case st.NeedsCheck():
		return cmp.Or(st.checkAt, now)
	case !st.Cursor.Set || s.loop.cfg.ProbeAfter < 0:
		return time.Time{}
	case st.probeDelay == 0:
		return now
	}
	return st.lastActivity.Add(st.probeDelay)
}

// tick runs the timeouts of the open replay request. Without one, it checks a replay endpoint that has failed,
// or probes an idle engine for lost batches (rule T5). Neither delay exceeds ProbeMax.
func (st *stream) tick(now time.Time) {
	l := st.src.loop
	cfg := l.cfg
	if st.Phase == ingest.StreamLive && !st.NeedsCheck() {
		st.checkWait = 0
		st.checkAt = time.Time{}
	}
	if st.Phase == ingest.StreamLive && st.dumps.wanted() {
		st.dumps.tick(now)
	}
	switch due := st.requestDue(now); {
	case due.IsZero() || now.Before(due):
	case st.rep != nil:
		st.rep.tick(now)
	case st.NeedsCheck() && st.checkAt.IsZero():
		st.checkWait = min(max(2*st.checkWait, cfg.RestartBackoff), cfg.ProbeMax, maxCheckWait)
		st.checkAt = now.Add(l.jitter(st.checkWait))
	case !st.NeedsCheck() && st.probeDelay == 0:
		st.probeDelay = l.jitter(cfg.ProbeAfter)
	case st.flow.Watched() || cfg.Admission.Pressure().Unread: // the engine would replay batches that are only waiting to be read
	case l.probes >= probesPerTick:
	case st.NeedsCheck():
		l.probes++
		st.checkAt = time.Time{}
		st.do(st.Become(ingest.EventChecked))
	default:
		l.probes++
		st.lastActivity = now
		st.probeDelay = l.jitter(l.idleProbeWait())
		st.do(st.Become(ingest.EventProbed))
	}
}
