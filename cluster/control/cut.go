package control

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

const (
	// leaderlessRounds of the roll call tell a network partition from a recent election.
	leaderlessRounds = 2
	// bypassEvery bounds the elections if every voter is cut from some member. Those members
	// then count as stuck.
	bypassEvery = 5 * time.Minute
)

// bypassCut transfers leadership if a member that this leader reaches only through a relay
// gets no Raft messages. Raft has no relays, but the relay itself reaches both nodes.
func (c *Control) bypassCut(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	if c.deps.Relay == nil || time.Since(c.bypassed) < bypassEvery || time.Since(c.handedOver) < handOver {
		return nil
	}
	var member, relay string
	for name, p := range c.leader.roll.of {
		if p.leaderless >= leaderlessRounds && relay == "" {
			member, relay = name, c.deps.Relay(name)
		}
	}
	if relay == "" {
		return nil
	}
	seats, servers, _, err := c.seats(peers, health)
	if err != nil {
		return err
	}
	c.handedOver = time.Now()
	seats = slices.DeleteFunc(seats, func(s seat) bool { return c.deps.Relay(s.name) != "" })
	c.askFollowing(ctx, seats)
	to := successor(slices.DeleteFunc(slices.Clone(seats), func(s seat) bool { return s.name != relay }), false)
	if to == nil {
		to = successor(seats, false)
	}
	if to == nil {
		return nil
	}
	defer c.deps.Log.Hold()()
	if _, has := c.awaitStatus(ctx, to, func(st *status) bool { return st.Last >= c.deps.Log.LastIndex() }); !has {
		return nil
	}
	c.bypassed = time.Now()
	c.log.Warn("transferring leadership because Raft does not reach a live member", "member", member, "to", to.name)
	if err := c.deps.Log.TransferLeadership(servers[to.id]); err != nil {
		return err
	}
	return fmt.Errorf("%w: given to %s", raftlog.ErrNoLeader, to.name)
}
