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
	"github.com/kvcluster/kvcluster/cluster/state"
)

// minTransferInterval is the minimum time between two attempts to transfer leadership. Each causes
// an election, which the successor may lose if it cannot reach a quorum.
const minTransferInterval = 5 * time.Second

// resign transfers the leadership of a node that is stalled, slow or cannot append. It precedes the
// other duties, because they wait for commands that such a node may be unable to apply.
func (c *Control) resign(ctx context.Context, peers map[string]gossip.Peer) error {
	if id, _ := c.deps.Log.Leader(); string(id) != c.cfg.Self.ServerID || !c.deps.Log.Abstains() {
		return nil
	}
	return c.transferLeadership(ctx, peers)
}

// transferReasons says why a leader should transfer its leadership. The zero value has no reason.
type transferReasons struct {
	leaving      bool // or already removed
	shuttingDown bool
	lowSpace     bool
	isolated     bool // most members respond only to Raft
	unfit        bool // it does not stand for election, because it is behind, stalled or cannot append
}

func (c *Control) reasonsToTransfer() transferReasons {
	self, isMember := c.View().Member(c.cfg.Self.Name)
	return transferReasons{
		leaving:      !isMember || self.Phase == state.Leaving,
		shuttingDown: c.shuttingDown.Load(),
		lowSpace:     c.deps.Node.LowSpace(),
		isolated:     c.roster.Isolated(),
		unfit:        c.deps.Log.Abstains(),
	}
}

// isOnlyBehind reports whether a backlog is this leader's only reason to resign.
func (c *Control) isOnlyBehind(why transferReasons) bool {
	if why != (transferReasons{unfit: true}) {
		return false
	}
	self, _ := c.View().Member(c.cfg.Self.Name)
	broken := c.deps.Log.Full() || c.deps.Log.DiskStalled() || c.deps.Node.Stalled() != ""
	return !broken && self.Quarantine.IsZero()
}

// transferLeadership transfers leadership for any of the transferReasons. The successor must have the whole log, or it
// could not win the election.
func (c *Control) transferLeadership(ctx context.Context, peers map[string]gossip.Peer) error {
	why := c.reasonsToTransfer()
	if why == (transferReasons{}) || time.Since(c.lastTransfer) < minTransferInterval {
		return nil
	}
	servers, _, err := c.listServers(peers)
	if err != nil {
		return err
	}
	// Low disk space alone does not justify moving to another full disk.
	acceptLowSpace := why != transferReasons{lowSpace: true}
	if successor(servers, acceptLowSpace) != nil {
		c.lastTransfer = time.Now()
		if !why.isolated && !why.unfit && !why.lowSpace {
			c.deps.Log.AnnounceCommit() // the check would otherwise wait for Raft to announce the last entry's commit
		}
		if !why.isolated { // an isolated leader cannot poll the servers, so it relies on Raft's own check
			c.checkCaughtUp(ctx, servers)
		}
	}
	if c.isOnlyBehind(why) {
		servers = slices.DeleteFunc(servers, func(s server) bool { return s.reported.Resigned })
	}

	to := successor(servers, acceptLowSpace)
	losesResponses := why.unfit && c.deps.Pressure.UnderPressure()
	if to == nil && losesResponses {
		to = c.silentSuccessor(servers)
	}
	if to == nil {
		if why.lowSpace {
			c.lastTransfer = time.Now()
			c.log.Warn("the disk is nearly full, but no other live voter has enough disk space to take over leadership")
		}
		return nil
	}
	canPoll := !why.isolated && !losesResponses
	return c.transferTo(ctx, to, canPoll, slog.LevelInfo, "transferring leadership",
		"leaving", why.leaving, "ending", why.shuttingDown, "low_space", why.lowSpace, "unanswered", why.isolated, "unfit", why.unfit)
}

// silentSuccessor returns a voter whose response this congested node may have lost, and that kept up before, or nil.
func (c *Control) silentSuccessor(servers []server) *server {
	return pick(servers, func(s server) bool {
		return s.voter && !s.abstains() && s.poll == pollSilent && c.roster.KeptUp(s.name)
	}, byName)
}

// transferTo transfers leadership, logs the reason, and returns raftlog.ErrNoLeader. With await, it returns nil instead if
// the successor does not get the whole log in time.
func (c *Control) transferTo(ctx context.Context, to *server, await bool, level slog.Level, reason string, args ...any) error {
	resumeCommands := c.deps.Log.Hold()
	defer resumeCommands()
	if await { // the successor has followed this leader, so its last index refers to the same log
		_, caughtUp := c.awaitStatus(ctx, to, func(st *status) bool { return st.Last >= c.deps.Log.LastIndex() })
		if !caughtUp {
			return nil
		}
	}
	c.lastTransfer = time.Now()
	if err := c.deps.Log.TransferLeadership(to.entry); err != nil {
		return err
	}
	c.log.Log(ctx, level, reason, append([]any{"to", to.name}, args...)...)
	return fmt.Errorf("%w: given to %s", raftlog.ErrNoLeader, to.name)
}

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
