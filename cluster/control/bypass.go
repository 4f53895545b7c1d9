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
	if time.Since(c.lastBypass) < bypassEvery || time.Since(c.lastTransfer) < minTransferInterval {
		return nil
	}
	var member, relay string
	for _, name := range c.roster.Leaderless() {
		relay = c.deps.Node.Relay(name)
		if relay != "" {
			member = name
			break
		}
	}
	if relay == "" {
		return nil
	}
	servers, _, err := c.listServers(peers)
	if err != nil {
		return err
	}
	c.lastTransfer = time.Now()
	servers = slices.DeleteFunc(servers, func(s server) bool { return c.deps.Node.Relay(s.name) != "" })
	c.checkCaughtUp(ctx, servers)
	onlyRelay := slices.DeleteFunc(slices.Clone(servers), func(s server) bool { return s.name != relay })
	to := successor(onlyRelay, false)
	if to == nil {
		to = successor(servers, false)
	}
	if to == nil {
		return nil
	}
	err = c.transferTo(ctx, to, true, slog.LevelWarn,
		"transferring leadership because Raft does not reach a live member", "member", member)
	if err != nil { // a transfer that succeeds returns raftlog.ErrNoLeader
		c.lastBypass = time.Now()
	}
	return err
}
