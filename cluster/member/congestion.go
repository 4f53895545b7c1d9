package member

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster"
	"github.com/kvcluster/kvcluster/cluster/control"
	"github.com/kvcluster/kvcluster/cluster/ingest"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// heardWithin is how recently a link must have carried a message from a member that counts as slow and not as
// dead. It is below the default detection time, so a host that fails is detected no later.
const heardWithin = 1200 * time.Millisecond

// Congested reports whether this node's network has recently delivered events or frames late.
func (m *Member) Congested() bool { return m.admission.Congested() }

// lateFor outlasts the retransmission timeouts that follow a late message.
const lateFor = 8 * time.Second

// linksLate implements control.Deps.Congested.
func (m *Member) linksLate() bool { return m.hub.SinceLate() < lateFor }

// slow reports whether overload explains why a member misses probes and RPCs: it still sends, and it or this
// node is behind or congested.
func (m *Member) slow(name string) bool {
	return m.hub.Silence(name) < heardWithin && m.overloadedWith(name)
}

func (m *Member) overloadedWith(name string) bool {
	return m.overloaded() || m.notices.overloaded(name)
}

func (m *Member) overloaded() bool {
	return m.admission.Congested() || m.admission.Level() != admission.Clear
}

// reportLinks passes the delay of the incoming links to admission, and keeps it for the marks.
func (m *Member) reportLinks(backlogs []cluster.Backlog) {
	worst, common := m.hub.TransitDelay()
	m.transitLag.Store(int64(worst))
	m.admission.Report(admission.LinkLevel(common))
	// A node that lacks CPU reads its links late too.
	busy := slices.ContainsFunc(backlogs, func(b cluster.Backlog) bool { return b.Cause == ingest.CPU })
	if admission.LinkLevel(common) == admission.Starved && !busy {
		m.admission.ReportCongestion()
	}
}

// intake implements control.Deps.Intake.
func (m *Member) intake() (in control.Intake) {
	manager := m.ingest.Load()
	if manager == nil {
		return in
	}
	for _, s := range manager.Status() {
		in.Sources = append(in.Sources, control.SourceIntake{ID: s.ID, Bytes: s.Counters.Bytes, Waiting: s.Waiting, Fixed: !s.Movable})
		in.Behind = in.Behind || s.Waiting
	}
	in.Behind = in.Behind && m.admission.Level() != admission.Clear
	return in
}
