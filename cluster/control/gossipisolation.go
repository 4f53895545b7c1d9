package control

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

// leaderDeadInGossip reports whether, in gossip, this node's Raft leader is dead and a quorum of voters is alive.
func (c *Control) leaderDeadInGossip() bool {
	id, hasLeader := c.deps.Log.Leader()
	if p, known := c.peers()[string(id)]; !hasLeader || !known || p.Alive {
		return false
	}
	q := c.Quorum()
	return q.Alive >= q.Needed
}

// resignIfDeadInGossip stops a leader that is isolated from gossip. It sees one member after another
// die, so it would assign every stream to itself and clear the workers, whose replicas it
// considers dead. One death cannot hide two replicas, so a single failover is not delayed.
func (c *Control) resignIfDeadInGossip(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	dead := 0
	for _, m := range c.View().Members {
		if m.Name != c.cfg.Self.Name && !peers[m.ServerID].Alive && health[m.Name] != plan.Alive {
			dead++
		}
	}
	if dead < 2 {
		return nil
	}
	servers, _, err := c.listServers(peers)
	if err != nil {
		return err
	}
	to, st := c.firstStatus(ctx, slices.DeleteFunc(servers, func(s server) bool { return !s.voter || s.self }))
	if !st.LeaderUnheard {
		return nil
	}
	stopDuties := fmt.Errorf("%w: gossip does not connect the leader to %s", raftlog.ErrNoLeader, to.name)
	if st.Abstains || time.Since(c.lastTransfer) < minTransferInterval {
		return stopDuties
	}
	err = c.transferTo(ctx, &to, true, slog.LevelWarn,
		"transferring leadership because the other nodes consider this one dead: check the gossip port")
	if err != nil && !errors.Is(err, raftlog.ErrNoLeader) {
		c.log.Warn("cannot transfer leadership", "error", err)
	}
	return stopDuties
}

// firstStatus returns the first server that responds and its status, or zero values.
func (c *Control) firstStatus(ctx context.Context, servers []server) (server, status) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	type response struct {
		from   server
		status status
	}
	responses := make(chan response, len(servers))
	for _, s := range servers {
		c.statusRPCs.Go(func() {
			st, _ := c.fetchStatus(ctx, s.name, briefStatus) // a failure has no ServerID
			responses <- response{s, st}
		})
	}
	for range servers {
		r := <-responses
		if r.status.ServerID == r.from.id {
			return r.from, r.status
		}
	}
	return server{}, status{}
}
