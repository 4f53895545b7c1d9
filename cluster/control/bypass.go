package control

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
)

const (
	// bypassEvery limits the rate of elections if every voter is partitioned from some member. Those
	// members then count as stuck.
	bypassEvery = 5 * time.Minute
)

// bypassPartition transfers leadership if a member that this leader reaches only through a relay gets
// no Raft messages. Raft cannot use relays, so the preferred successor is the relay node, which reaches both.
func (c *Control) bypassPartition(ctx context.Context, peers map[string]gossip.Peer) error {
	if c.deps.Relay == nil || time.Since(c.lastBypass) < bypassEvery || time.Since(c.lastTransfer) < minTransferInterval {
		return nil
	}
	var member, relay string
	for _, name := range c.roster.Leaderless() {
		if relay == "" {
			member, relay = name, c.deps.Relay(name)
		}
	}
	if relay == "" {
		return nil
	}
	seats, servers, _, err := c.seats(peers)
	if err != nil {
		return err
	}
	c.lastTransfer = time.Now()
	seats = slices.DeleteFunc(seats, func(s seat) bool { return c.deps.Relay(s.name) != "" })
	c.checkCaughtUp(ctx, seats)
	to := successor(slices.DeleteFunc(slices.Clone(seats), func(s seat) bool { return s.name != relay }), false)
	if to == nil {
		to = successor(seats, false)
	}
	if to == nil {
		return nil
	}
	err = c.transferTo(ctx, to, servers[to.id], true, slog.LevelWarn, "transferring leadership because Raft does not reach a live member", "member", member)
	if err != nil {
		c.lastBypass = time.Now()
	}
	return err
}
