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

// leaderUnheard reports whether, in gossip, this node's Raft leader is dead and a quorum of voters is alive.
func (c *Control) leaderUnheard() bool {
	id, led := c.deps.Log.Leader()
	if p, known := c.peers()[string(id)]; !led || !known || p.Alive {
		return false
	}
	q := c.Quorum()
	return q.Alive >= q.Needed
}

// resignUnheard stops a leader that is isolated from gossip. It sees one member after another
// die, so it would assign every stream to itself and clear the workers, whose replicas it
// considers dead. One death cannot hide two replicas, so a single failover is not delayed.
func (c *Control) resignUnheard(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	dead := 0
	for _, m := range c.View().Members {
		if m.Name != c.cfg.Self.Name && !peers[m.ServerID].Alive && health[m.Name] != plan.Alive {
			dead++
		}
	}
	if dead < 2 {
		return nil
	}
	seats, servers, _, err := c.seats(peers)
	if err != nil {
		return err
	}
	to, st := c.firstStatus(ctx, slices.DeleteFunc(seats, func(s seat) bool { return !s.voter || s.self }))
	if !st.LeaderUnheard {
		return nil
	}
	held := fmt.Errorf("%w: gossip does not connect the leader to %s", raftlog.ErrNoLeader, to.name)
	if st.Abstains || time.Since(c.lastTransfer) < minTransferInterval {
		return held
	}
	err = c.transferTo(ctx, &to, servers[to.id], true, slog.LevelWarn, "transferring leadership because the other nodes consider this one dead: check the gossip port")
	if err != nil && !errors.Is(err, raftlog.ErrNoLeader) {
		c.log.Warn("cannot transfer leadership", "error", err)
	}
	return held
}

// firstStatus returns the first server that responds and its status, or zero values.
func (c *Control) firstStatus(ctx context.Context, seats []seat) (seat, status) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	type response struct {
		from   seat
		status status
	}
	responses := make(chan response, len(seats))
	for _, s := range seats {
		c.statusRPCs.Go(func() {
			st, _ := c.fetchStatus(ctx, s.name, briefStatus) // a failure has no ServerID
			responses <- response{s, st}
		})
	}
	for range seats {
		if r := <-responses; r.status.ServerID == r.from.id {
			return r.from, r.status
		}
	}
	return seat{}, status{}
}
