package control

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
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

const (
	// commandTimeout limits the time for the leader to commit a command or a plan.
	commandTimeout = 10 * time.Second
	// maxBatchCommands limits the commands in one log entry. Batching reassigns a dead ingest node's
	// streams in one disk write.
	maxBatchCommands = 1024
	// planDelayPerSource, times the number of sources, is the delay after a plan that assigns some.
	// Such a plan may pass over the fleet, and a burst of registrations shares the next one.
	planDelayPerSource = 5 * time.Microsecond
)

// proposePlan proposes, in order, the commands planned from the view at index. Adjacent commands share
// a log entry where possible. It stops after the first entry in which a command fails; the other
// commands in that entry are still applied.
func (c *Control) proposePlan(ctx context.Context, index uint64, cmds []state.Command) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	if slices.ContainsFunc(cmds, func(cmd state.Command) bool { return cmd.Assign != nil }) {
		c.leader.nextPlanAt = time.Now().Add(time.Duration(c.View().Catalog.NumSources()) * planDelayPerSource)
	}
	for len(cmds) > 0 {
		n := 1
		for n < min(len(cmds), maxBatchCommands) && cmds[0].Joins() && cmds[n].Joins() {
			n++
		}
		if err := c.proposeBatch(ctx, index, cmds[:n]); err != nil {
			return err
		}
		cmds = cmds[n:]
	}
	return nil
}

// proposeBatch commits cmds as one log entry and returns their errors.
func (c *Control) proposeBatch(ctx context.Context, index uint64, cmds []state.Command) error {
	for i := range cmds {
		if err := setPlannedID(index, &cmds[i]); err != nil {
			return err
		}
	}
	cmd := cmds[0]
	if len(cmds) > 1 {
		cmd = state.Command{Batch: cmds}
	}
	r, err := c.deps.Log.Lead(ctx, cmd)
	if err != nil {
		return err
	}
	if len(cmds) == 1 {
		r.Parts = []state.Result{r}
	}
	var errs []error
	for i, part := range r.Parts {
		c.logPlanned(cmds[i], part)
		errs = append(errs, part.Err())
	}
	return errors.Join(errs...)
}

// setPlannedID derives a command's ID from its content and the log index that it was planned from.
// The state machine therefore applies a repeated plan only once.
func setPlannedID(index uint64, cmd *state.Command) error {
	raw, err := cmd.Encode()
	if err != nil {
		return err
	}
	h := xxh3.Hash128Seed(raw, index)
	binary.LittleEndian.PutUint64(cmd.ID[:8], h.Lo)
	binary.LittleEndian.PutUint64(cmd.ID[8:], h.Hi)
	return nil
}

func (c *Control) logPlanned(cmd state.Command, r state.Result) {
	switch {
	case cmd.Begin != nil && r.Code == state.OK:
		c.log.Info("copies begin", "change", r.Job, "copies", len(cmd.Begin.Moves), "to", cmd.Begin.Moves[0].To)
	case cmd.Abort != nil:
		c.log.Info("move aborted: its target is dead or leaving", "change", *cmd.Abort)
	case cmd.Assign != nil:
		c.log.Info("stream assigned to an ingest node", "source", cmd.Assign.Source, "node", cmd.Assign.Node)
	case cmd.Handover != nil && cmd.Handover.Step == state.HandoverOffer:
		c.log.Debug("stream handover begins", "source", cmd.Handover.Source, "node", cmd.Handover.To)
	case cmd.Handover != nil && cmd.Handover.Step == state.HandoverForce:
		c.log.Warn("stream handover timed out: the stream fails over instead", "source", cmd.Handover.Source)
	case cmd.Stuck != nil && cmd.Stuck.Why != "":
		c.log.Warn("member is stuck and treated as dead, although it responds to gossip", "member", cmd.Stuck.Member, "why", cmd.Stuck.Why)
	case cmd.Stuck != nil:
		c.log.Info("member is no longer stuck", "member", cmd.Stuck.Member)
	case cmd.Remove != nil:
		c.log.Info("member is drained and leaves the cluster", "member", *cmd.Remove)
	}
}
