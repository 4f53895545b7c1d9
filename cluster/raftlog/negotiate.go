package raftlog

import "github.com/kvcluster/kvcluster/cluster/state"

// SetProtocols sets the source of the protocol range that this server accepts. A server outside
// the range gets no connection, so it can neither win a vote nor receive entries that it would
// misread. The default is protocol 7 only.
func (w *Wire) SetProtocols(accepted func() (lowest, highest int)) {
	w.streams.protocols.Store(&accepted)
}

func (s *streams) acceptedProtocols() (lowest, highest int) {
	if accepted := s.protocols.Load(); accepted != nil {
		return (*accepted)()
	}
	return state.Protocol7, state.Protocol7
}

// versionByte encodes a protocol version in the greeting. Protocol 7 sends 1.
func versionByte(protocol int) byte {
	if protocol == state.Protocol7 {
		return 1
	}
	return byte(protocol)
}

func (s *streams) acceptsVersion(b byte) bool {
	lowest, highest := s.acceptedProtocols()
	for protocol := lowest; protocol <= highest; protocol++ {
		if versionByte(protocol) == b {
			return true
		}
	}
	return false
}
