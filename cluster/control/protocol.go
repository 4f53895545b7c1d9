package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// ErrProtocol means that this node does not support the cluster's protocol version.
var ErrProtocol = errors.New("unsupported protocol version")

// Protocol returns the cluster's protocol version, as far as this node has applied the log.
func (c *Control) Protocol() int {
	return cmp.Or(c.View().Protocol, min(c.cfg.Protocol, state.Protocol7))
}

// protocolMismatch explains why a node with the given range cannot be a member, or returns "".
func (c *Control) protocolMismatch(lowest, highest int) string {
	remedy := "upgrade it, or raise its --max-protocol"
	switch version := c.Protocol(); {
	case version < lowest:
		remedy = fmt.Sprintf("first upgrade all members to a release that supports both %d and %d", version, lowest)
	case version <= highest:
		return ""
	}
	return fmt.Sprintf("it supports protocol %s, but the cluster runs protocol %d: %s",
		gossip.FormatProtocols(lowest, highest), c.Protocol(), remedy)
}

// checkOwnProtocol fails if this node cannot run at the cluster's version. Only a leader can tell
// that the version is too low, because a follower may still be replaying the log.
func (c *Control) checkOwnProtocol(leads bool) error {
	why := c.protocolMismatch(c.cfg.Protocol, c.cfg.MaxProtocol)
	tooLow := c.Protocol() < c.cfg.Protocol
	knowsVersion := leads && c.View().Cluster.ClusterID != ""
	if why == "" || (tooLow && !knowsVersion) {
		return nil
	}
	return fmt.Errorf("%w on node %s: %s", ErrProtocol, c.cfg.Self.Name, why)
}

// raiseProtocol commits the highest version that all members support. A dead member blocks it,
// because that member may return with its old binary. So does one that lacks the key, because the
// raise closes the cluster.
func (c *Control) raiseProtocol(ctx context.Context, peers map[string]gossip.Peer) error {
	view := c.View()
	from := c.Protocol()
	to := c.cfg.MaxProtocol
	if to <= from {
		return nil
	}
	var boots []uint64
	for _, m := range view.Members {
		boots = append(boots, m.Boot)
		if m.ServerID == c.cfg.Self.ServerID && m.Boot == c.cfg.Self.Boot {
			continue
		}
		p := peers[m.ServerID]
		if !p.Alive || p.Boot != m.Boot || p.LacksKey {
			return nil
		}
		to = min(to, p.HighestProtocol())
	}
	if to <= from {
		return nil
	}
	if err := c.proposePlan(ctx, view.Index, []state.Command{{RaiseProtocol: &to, Boots: boots}}); err != nil {
		return fmt.Errorf("raise the protocol version to %d: %w", to, err)
	}
	c.log.Info("raised the cluster's protocol version", "from", from, "to", to)
	return nil
}
