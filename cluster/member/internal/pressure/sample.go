package pressure

import (
	"math/bits"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

// sample adds what the links and the disk show to the node's pressure. The loops add their streams.
// overdue is how late this call is.
func (m *Monitor) sample(overdue time.Duration) {
	hub := m.deps.Hub
	r := m.roles()
	transits := hub.AppendTransits(make([]link.Transit, 0, 16))
	m.notices.forget(transits, time.Now())
	// An isolated peer is known to be slow, and says nothing about this node.
	transits = slices.DeleteFunc(transits, func(x link.Transit) bool { return r.isolated[x.Peer] && !r.ingests[x.Peer] })
	_, linkDelay := link.Delays(transits)
	self, _ := r.view.Member(m.self)

	s := admission.Sample{
		Unread:      max(overdue, hub.OwnLag()) >= transport.LateAfter,
		Queued:      max(overdue, hub.Lag()) >= transport.LateAfter/2 || hub.SinceSuspect() < renewEvery,
		CPUShort:    m.timers.observe(overdue, timerLate),
		Throttled:   m.stoppedTimers.observe(overdue, timerStopped),
		DiskStalled: m.deps.Raft.DiskStalled(),
		Sidelined:   self.Quarantine.Share() == 0 && !self.Quarantine.Isolated(),
		LinkDelay:   linkDelay,
		Late:        mostLinksLate(transits, r),
	}
	m.own.Observe(s)

	fromIngestNodes := slices.DeleteFunc(transits, func(x link.Transit) bool { return !m.feedsReplicas(x, r) })
	m.transitLag.Store(int64(replicaLag(fromIngestNodes, m.Congested())))
	m.notices.prolong(fromIngestNodes, time.Now())
}

// feedsReplicas reports whether a peer may have frames or a backlog that this node has not heard of. A dead peer's
// streams count until they have failed over. Pushed ones never do, and the end of their sessions marks them.
func (m *Monitor) feedsReplicas(x link.Transit, r *roles) bool {
	if x.Silent && r.onlyPushed[x.Peer] && !m.deps.Peers.Alive(x.Peer) {
		return false
	}
	return r.ingests[x.Peer]
}

const (
	// timerLate is a delay that a timer does not have in a process with spare CPU.
	timerLate = 20 * time.Millisecond
	// timerStopped is the default deadline of a read, and longer than a stop under a CPU quota's default period. A node
	// whose stops last between this and transport.LateAfter fails queries, although no input ever counts as late.
	timerStopped = 100 * time.Millisecond
)

// lateTimers has a bit for each of the latest eight timers, which is set if that timer was late.
type lateTimers uint8

// observe records a timer, and reports whether half of them were late by limit. The network cannot cause that, and
// neither can a single stall. overdue is negative if the timer has not fired.
func (t *lateTimers) observe(overdue, limit time.Duration) bool {
	if overdue >= 0 {
		*t <<= 1
	}
	if overdue >= limit {
		*t |= 1
	}
	return bits.OnesCount8(uint8(*t)) >= 4
}

// mostLinksLate reports whether most links were late recently, and one of them just now. Retransmission timeouts
// delay one link after another.
func mostLinksLate(transits []link.Transit, r *roles) bool {
	late := 0
	justNow := false
	for _, x := range transits {
		if x.SinceLate < noticeTTL && !r.isolated[x.Peer] {
			late++
			justNow = justNow || x.SinceLate < renewEvery
		}
	}
	return justNow && 2*late > len(transits)
}

// replicaLag returns how long the frames of the given peers wait in the network. A saturated NIC stalls a connection
// for seconds, so there a silent link counts too. Elsewhere its peer has probably failed, and has no frames.
func replicaLag(transits []link.Transit, congested bool) time.Duration {
	lag, _ := link.Delays(transits)
	if congested {
		for _, x := range transits {
			lag = max(lag, x.Overdue)
		}
	}
	return lag
}
