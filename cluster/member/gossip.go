package member

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
)

// Protocol and MaxProtocol are the lowest and highest node protocol versions of this build.
// docs/design/formats.md explains when to change them.
const (
	Protocol    = state.LowestProtocol
	MaxProtocol = state.LatestProtocol
)

// peersEvery is the interval at which the peers are refreshed in the absence of change signals.
const peersEvery = time.Second

// announce publishes this node's cluster ID, addresses and highest protocol version in gossip.
func announce(g Gossip, cfg *Config) error {
	meta := g.Meta()
	meta.ClusterID = cfg.ClusterID
	meta.Link = cfg.Self.Link
	meta.Raft = cfg.Self.Raft
	meta.HTTP = cfg.Self.HTTP
	meta.MaxProtocol = cfg.MaxProtocol
	return g.SetMeta(meta)
}

// announceLowestProtocol publishes the lowest version that this node accepts. That is the cluster's
// version, so that gossip and the Raft transport refuse a downgraded node.
func announceLowestProtocol(g Gossip, cfg *Config, clusterProtocol int) error {
	meta := g.Meta()
	lowest := min(clusterProtocol, cfg.MaxProtocol)
	if meta.Protocol == lowest {
		return nil
	}
	meta.Protocol = lowest
	return g.SetMeta(meta)
}

// followPeers passes the changes of gossip and of the log to the components, until ctx is done.
func (m *Member) followPeers(ctx context.Context) error {
	gossipChanged := m.gossip.Watch()
	viewChanged := make(chan struct{}, 1)
	m.control.Subscribe(func(*state.View) {
		select {
		case viewChanged <- struct{}{}:
		default:
		}
	})
	for {
		for _, removed := range m.peers.Refresh() {
			m.owner.Forget(removed)
		}
		if err := announceLowestProtocol(m.gossip, &m.cfg, m.control.Protocol()); err != nil {
			m.log.Warn("cannot announce the protocol version", "error", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-gossipChanged:
		case <-viewChanged:
		case <-time.After(transport.UntilTogether(time.Now(), peersEvery)):
		}
	}
}
