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

// unheardFor exceeds Raft's leader lease, so a leader that lasts this long still has its quorum.
const unheardFor = 1500 * time.Millisecond

// unheard is the state of a leader that may be cut off from gossip.
type unheard struct {
	since    time.Time // zero = another voter responds
	attempts int       // to transfer leadership
}

// resignUnheard stops a leader that only Raft connects to the others. Its gossip reports one
// death after another, so it would assign every stream to itself and clear the workers, whose
// replicas it cannot reach. One death cannot hide all replicas, so a single failover is not delayed.
func (c *Control) resignUnheard(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	u, dead := &c.leader.unheard, 0
	for _, m := range c.View().Members {
		if m.Name != c.cfg.Self.Name && !peers[m.ServerID].Alive && health[m.Name] != plan.Alive {
			dead++
		}
	}
	if dead < 2 {
		*u = unheard{}
		return nil
	}
	seats, servers, _, err := c.seats(peers, health)
	if err != nil {
		return err
	}
	voters := slices.DeleteFunc(seats, func(s seat) bool { return !s.voter || s.self })
	if len(voters) == 0 || c.anyResponds(ctx, voters) {
		*u = unheard{}
		return nil
	}
	if u.since.IsZero() {
		u.since = time.Now()
	}
	if time.Since(u.since) >= unheardFor && time.Since(c.handedOver) >= handOver {
		// Gossip cannot tell which voters run, so they are tried in turn.
		to := voters[u.attempts%len(voters)]
		c.handedOver, u.attempts = time.Now(), u.attempts+1
		c.log.Warn("transferring leadership because no voter responds except through Raft: check the gossip port", "to", to.name)
		defer c.deps.Log.Hold()()
		if err := c.deps.Log.TransferLeadership(servers[to.id]); err != nil {
			c.log.Warn("cannot transfer leadership", "error", err)
		}
	}
	return fmt.Errorf("%w: no other voter responds to the leader", raftlog.ErrNoLeader)
}

// anyResponds reports whether a live server responds on its link. Nodes close their links to a
// node that gossip reports dead.
func (c *Control) anyResponds(ctx context.Context, seats []seat) bool {
	ctx, cancel := context.WithTimeout(ctx, followWithin)
	defer cancel()
	responded := make(chan bool, len(seats))
	for _, s := range seats {
		c.asking.Go(func() {
			ok := s.alive
			if ok {
				st, err := c.askStatus(ctx, s.name)
				ok = err == nil && st.ServerID == s.id
			}
			responded <- ok
		})
	}
	for range seats {
		if <-responded {
			return true
		}
	}
	return false
}
