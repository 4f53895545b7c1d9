package control

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
)

// refusalBackoff is how long the leader waits after a plan or an admission has failed.
const refusalBackoff = time.Second

// leaderState is the leader's memory between steps. It belongs to the goroutine of Run, and is reset
// by any step in which this node is not the leader.
type leaderState struct {
	lastAdmission time.Time                   // when the latest new member was admitted
	orphans       map[raft.ServerID]time.Time // when each Raft server was first seen without a member
	lastEmptyPlan *planFingerprint            // the last input for which the planner had no commands
	pacing        pacing
	weights       weighing
	nextPlanAt    time.Time               // earliest time for the next plan
	introducing   map[string]introduction // failed admissions, by server ID
	recoveries    []*recovery             // failovers in progress, for logging
	healthCheck   healthCheck
	bandwidthTest bandwidthTest
	deficitsDue   bool // members have reported since publishDeficits
	handovers     handoverDeadlines
	leaving       map[string]time.Time // when each member was first seen leaving, by name
}

// lead runs the leader's duties, the most urgent first. It stops early if leadership is lost.
func (c *Control) lead(ctx context.Context, peers map[string]gossip.Peer, health map[string]plan.Health) error {
	if c.View().Cluster.ClusterID == "" {
		return nil // the bootstrap is in progress
	}
	if c.checkOwnProtocol() != nil {
		return nil // Run returns the error
	}
	if err := c.commitLowestProtocol(ctx); err != nil {
		return err
	}
	c.logRecoveries()
	// A failed duty must not block the others.
	var errs []error
	for _, duty := range []func() error{
		func() error { return c.introduce(ctx, peers) },
		func() error { return c.raiseProtocol(ctx, peers) },
		func() error { return c.evict(ctx, peers, health) },
		func() error { return c.checkMembers(ctx, peers) },
		func() error { return c.transferLeadership(ctx, peers) },
		func() error { return c.bypassPartition(ctx, peers) },
		func() error { return c.resignIfDeadInGossip(ctx, peers, health) },
		func() error { return c.plan(ctx, peers) },
		func() error { return c.reconcileServers(ctx, peers) },
	} {
		err := duty()
		if lostLeadership(err) || ctx.Err() != nil {
			return err
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// lostLeadership reports whether an error means that there is no leader, or that it changed during a command.
func lostLeadership(err error) bool {
	return errors.Is(err, raftlog.ErrNoLeader) || errors.Is(err, raftlog.ErrUnknownOutcome)
}
