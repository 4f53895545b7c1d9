package member

import "github.com/kvcluster/kvcluster/cluster/internal/reach"

func (m *Member) newReachMonitor() *reach.Monitor {
	return reach.New(reach.Deps{
		Self:       m.cfg.Self.Name,
		Ingest:     m.node.Ingest(),
		Log:        m.control,
		Calls:      m.hub,
		Alive:      m.Alive,
		Overloaded: func() bool { return m.underPressure() || m.behind() != "" },
		Logger:     m.cfg.Logger,
	})
}
