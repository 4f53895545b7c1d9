package member

import "github.com/kvcluster/kvcluster/cluster/state"

// Protocol and MaxProtocol are the lowest and highest node protocol versions of this build.
// docs/upgrading.md explains when to change them.
const (
	Protocol    = state.Protocol7
	MaxProtocol = state.LatestProtocol
)

// announceProtocols publishes the versions that this node accepts. The range starts at the
// cluster's version, so that gossip and the Raft transport refuse a downgraded node.
func (m *Member) announceProtocols() {
	meta := m.deps.Gossip.Meta()
	lowest := min(max(Protocol, m.control.Protocol()), m.cfg.MaxProtocol)
	if meta.Protocol == lowest {
		return
	}
	meta.Protocol = lowest
	if err := m.deps.Gossip.SetMeta(meta); err != nil {
		m.log.Warn("cannot announce the protocol version", "error", err)
	}
}

// withIncompatibility adds to the text of Waiting why gossip refuses a peer, if it does.
func (m *Member) withIncompatibility(text string) string {
	if err := m.gossip.Incompatibility(); err != nil {
		return "compatible peers. " + err.Error() + " Otherwise: " + text
	}
	return text
}
