package member

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/link"
)

// heardWithin is how recently a link must have carried a message from a member that counts as slow and not as
// dead. It is below the default detection time, so a host that fails is detected no later.
const heardWithin = 1200 * time.Millisecond

// samplePressure adds what the links, the disk and the peers show to the node's pressure. The loops add their streams.
// overdue is how late this call is.
func (m *Member) samplePressure(overdue time.Duration) {
	r := m.roles()
	// A quarantined peer is known to be slow, and says nothing about this node.
	transits := slices.DeleteFunc(m.hub.AppendTransits(make([]link.Transit, 0, 16)), func(x link.Transit) bool { return r.quarantined[x.Peer] && !r.ingests[x.Peer] })
	waited := max(overdue, m.hub.Lag())
	s := admission.Sample{Unread: waited >= transport.LateAfter, DiskStalled: m.raft.DiskStalled()}
	s.Queued = waited >= transport.LateAfter/2 || m.hub.SinceSuspect() < renewEvery
	self, _ := r.view.Member(m.cfg.Self.Name)
	s.Sidelined = self.Quarantine.Share() == 0 && !self.Quarantine.Isolated()
	_, s.LinkDelay = link.Delays(transits)
	// Retransmission timeouts delay one link after another.
	late, fresh := 0, false
	for _, x := range transits {
		if x.SinceLate < noticeTTL && !r.quarantined[x.Peer] {
			late, fresh = late+1, fresh || x.SinceLate < renewEvery
		}
	}
	s.Late = fresh && 2*late > len(transits)
	for x := range m.notices.valid {
		if x.paused() && !r.quarantined[x.peer] {
			s.PeerBehind = true
			s.PeerLacksCPU = s.PeerLacksCPU || slices.ContainsFunc(x.Backlogs, func(b cluster.Backlog) bool { return b.Cause == ingest.CPU })
		}
	}
	m.admission.Observe(s)

	feeding := slices.DeleteFunc(transits, func(x link.Transit) bool { return !r.ingests[x.Peer] })
	m.transitLag.Store(int64(replicaLag(feeding, m.Congested())))
}

// replicaLag returns how long the frames of the given peers wait in the network. A full card stalls a connection for
// seconds, so there a silent link counts too. Elsewhere its peer has probably failed, and has no frames.
func replicaLag(transits []link.Transit, congested bool) time.Duration {
	lag, _ := link.Delays(transits)
	for i := 0; congested && i < len(transits); i++ {
		lag = max(lag, transits[i].Overdue)
	}
	return lag
}

// Congested reports whether this node's network has recently delivered events or frames late.
func (m *Member) Congested() bool { return m.admission.Pressure().Cause == admission.Network }

func (m *Member) underPressure() bool { return m.admission.Pressure().Cause != "" }

// pressed reports whether this node or a peer is under pressure, so that silence between them proves no failure.
func (m *Member) pressed(peer string) bool { return m.underPressure() || m.notices.pressed(peer) }

// SetUtilization sets the function that returns how busy this node's card or CPU is, from 0 to 1. The leader
// quarantines no member whose load the others could not take. The function must not block.
func (m *Member) SetUtilization(measure func() float64) { m.utilization.Store(&measure) }

// slow reports whether pressure explains why a member misses probes and RPCs, although it still sends.
func (m *Member) slow(name string) bool { return m.hub.Silence(name) < heardWithin && m.pressed(name) }

// vouch reports whether a member that is dead in gossip still sends, while some node is under pressure. Such a node
// misses the responses to its probes, and announces healthy members as dead.
func (m *Member) vouch(name string) bool {
	return m.hub.Silence(name) < heardWithin && (m.underPressure() || m.notices.anyPressed())
}

// behind implements control.Deps.Behind.
func (m *Member) behind() string {
	switch p := m.admission.Pressure(); {
	case p.DiskStalled:
		return string(admission.Disk)
	case p.Level > admission.Clear:
		return string(p.Cause)
	case p.Unread:
		return string(admission.CPU)
	}
	return ""
}

// intake implements control.Deps.Intake.
func (m *Member) intake() (in control.Intake) {
	if measure := m.utilization.Load(); measure != nil {
		in.Utilization = (*measure)()
	}
	in.Queued = m.admission.Pressure().Queued
	manager := m.ingest.Load()
	if manager == nil {
		return in
	}
	in.Unreachable = m.reach.Load().Unreachable()
	in.Loading = manager.Loading()
	const idleAfter = 10 * time.Second
	sources, lately := manager.Status(), time.Now().Add(-idleAfter)
	in.Sources = make([]control.SourceIntake, len(sources))
	for i, s := range sources {
		in.Sources[i] = control.SourceIntake{
			ID: s.ID, Bytes: s.Counters.Bytes, Waiting: s.Waiting, Fixed: !s.Movable, NoReplay: slices.ContainsFunc(s.Ranks, replaySilent),
			Idle: s.Opened.Before(lately) && s.LastMessage.Before(lately),
		}
		in.Behind = in.Behind || s.Waiting
	}
	in.Behind = in.Behind && m.admission.Pressure().Level > admission.Clear
	return in
}

func replaySilent(r ingest.RankStatus) bool { return r.ReplaySilent != "" }
