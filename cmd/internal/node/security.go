package node

import (
	"log/slog"
	"net/netip"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/transport"
)

// security returns nil without a key. A nil *Keyring in the interface would not be nil.
func (c *ClusterConfig) security() transport.Security {
	if c.Keys == nil {
		return nil
	}
	return c.Keys
}

// newGossip returns a Gossip that follows the cluster's keys.
func (c *ClusterConfig) newGossip(cfg gossip.Config) (*gossip.Gossip, error) {
	if c.Keys == nil {
		return gossip.New(cfg)
	}
	cfg.Key = c.Keys.Primary()
	g, err := gossip.New(cfg)
	if err != nil {
		return nil, err
	}
	return g, c.Keys.Follow(g.SetKeys)
}

// warnIfExposed logs the first of the node ports that is open beyond loopback without a key.
func (c *ClusterConfig) warnIfExposed(logger *slog.Logger, addresses ...string) {
	for _, address := range addresses {
		if at, err := netip.ParseAddrPort(address); c.Keys == nil && (err != nil || !at.Addr().IsLoopback()) {
			logger.Warn("traffic between nodes is unauthenticated and unencrypted beyond loopback; set --key-file on all nodes", "address", address)
			return
		}
	}
}
