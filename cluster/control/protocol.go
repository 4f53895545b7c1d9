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

// Protocol returns the cluster's protocol version, as far as this node has applied the log. For the log of an old
// release it returns the version that commitLowestProtocol will commit.
func (c *Control) Protocol() int { return max(c.View().Protocol, state.LowestProtocol) }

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

// checkOwnProtocol fails if the cluster's version has risen beyond this node's.
func (c *Control) checkOwnProtocol() error {
	if why := c.protocolMismatch(state.LowestProtocol, c.cfg.MaxProtocol); why != "" {
		return fmt.Errorf("%w on node %s: %s", ErrProtocol, c.cfg.Self.Name, why)
	}
	return nil
}

// commitLowestProtocol raises the log of an old release to state.LowestProtocol. It precedes every other duty of the
// leader. A process serves only after its admission, so it never serves at an earlier version.
//
// Dead members do not block this raise, because nothing could serve without it. The quorum that has elected this node
// supports the version. Gossip and the Raft transport refuse a member that returns without it.
func (c *Control) commitLowestProtocol(ctx context.Context) error {
	view := c.View()
	if view.Supports(state.LowestProtocol) {
		return nil
	}
	return c.commitProtocol(ctx, view, state.LowestProtocol)
}

// raiseProtocol commits the highest version that all members support. A dead member blocks it,
// because that member may return with its old binary.
func (c *Control) raiseProtocol(ctx context.Context, peers map[string]gossip.Peer) error {
	view := c.View()
	to := c.cfg.MaxProtocol
	for _, m := range view.Members {
		if m.ServerID == c.cfg.Self.ServerID && m.Boot == c.cfg.Self.Boot {
			continue
		}
		p := peers[m.ServerID]
		if !p.Alive || p.Boot != m.Boot {
			return nil
		}
		to = min(to, p.HighestProtocol())
	}
	if view.Supports(to) {
		return nil
	}
	return c.commitProtocol(ctx, view, to)
}

// commitProtocol raises the version, unless the members' processes have changed since view.
func (c *Control) commitProtocol(ctx context.Context, view *state.View, to int) error {
	var boots []uint64
	for _, m := range view.Members {
		boots = append(boots, m.Boot)
	}
	if err := c.proposePlan(ctx, view.Index, []state.Command{{RaiseProtocol: &to, Boots: boots}}); err != nil {
		return fmt.Errorf("raise the protocol version to %d: %w", to, err)
	}
	c.log.Info("raised the cluster's protocol version", "from", cmp.Or(view.Protocol, state.Protocol7), "to", to)
	return nil
}
