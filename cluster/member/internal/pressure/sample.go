package pressure

import (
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
	// An isolated peer is known to be slow, and says nothing about this node.
	transits = slices.DeleteFunc(transits, func(x link.Transit) bool { return r.isolated[x.Peer] && !r.ingests[x.Peer] })
	_, linkDelay := link.Delays(transits)
	waited := max(overdue, hub.Lag())
	self, _ := r.view.Member(m.self)

	s := admission.Sample{
		Unread:      waited >= transport.LateAfter,
		Queued:      waited >= transport.LateAfter/2 || hub.SinceSuspect() < renewEvery,
		DiskStalled: m.deps.Raft.DiskStalled(),
		Sidelined:   self.Quarantine.Share() == 0 && !self.Quarantine.Isolated(),
		LinkDelay:   linkDelay,
		Late:        mostLinksLate(transits, r),
	}
	m.own.Observe(s)

	fromIngestNodes := slices.DeleteFunc(transits, func(x link.Transit) bool { return !r.ingests[x.Peer] })
	m.transitLag.Store(int64(replicaLag(fromIngestNodes, m.Congested())))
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
