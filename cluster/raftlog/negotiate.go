package raftlog

import "github.com/kvcluster/kvcluster/cluster/state"

// SetProtocols sets the source of the protocol range that this server accepts. A server outside
// the range gets no connection, so it can neither win a vote nor receive entries that it would
// misread. The default is state.LowestProtocol only.
func (w *Wire) SetProtocols(accepted func() (lowest, highest int)) {
	w.streams.protocols.Store(&accepted)
}

func (s *streams) acceptedProtocols() (lowest, highest int) {
	if accepted := s.protocols.Load(); accepted != nil {
		return (*accepted)()
	}
	return state.LowestProtocol, state.LowestProtocol
}

func (s *streams) acceptsVersion(b byte) bool {
	lowest, highest := s.acceptedProtocols()
	return lowest <= int(b) && int(b) <= highest
}
