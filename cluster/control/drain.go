package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	drainPoll = 20 * time.Millisecond
	// drainAttempt bounds one proposal, so that a lost quorum is noticed between attempts.
	drainAttempt = time.Second
)

// ErrNoSuccessor means that no other node can take over: there is no quorum, or every other
// member is dead or shutting down too.
var ErrNoSuccessor = errors.New("no other node can take over")

// Drain hands this node's leadership and streams to other nodes. It waits until the members that keep running have
// a quorum and a replica of every partition, as far as they can, and then until notBefore.
func (c *Control) Drain(ctx context.Context, notBefore time.Time) error {
	for {
		v := c.View()
		self, _ := v.Member(c.cfg.Self.Name)
		switch {
		case !c.isMember() || !c.hasSuccessor(v):
			return ErrNoSuccessor
		case !self.Draining:
			attemptCtx, cancel := context.WithTimeout(ctx, drainAttempt)
			_ = c.propose(attemptCtx, state.Command{Drain: &state.Drain{Member: self.Name, Boot: self.Boot}}) // the view shows the outcome
			cancel()
		}
		announced := c.shuttingDown.Swap(true)
		if !announced {
			c.wakeRun()
		}
		needed := c.neededFor(c.View())
		if needed == "" && !time.Now().Before(notBefore) {
			return nil
		}
		select {
		case <-ctx.Done():
			if needed == "" {
				return nil
			}
			return fmt.Errorf("%s: %w", needed, context.Cause(ctx))
		case <-time.After(drainPoll):
		}
	}
}

// neededFor returns why this draining node should not exit yet, or "".
func (c *Control) neededFor(v *state.View) string {
	others := c.successors(v)
	streams := streamsToHandOver(v, c.cfg.Self.Name)
	leaderHelps := plan.OutlastsDrain(v, len(others))
	partitions := c.soleReplicas(v, others, leaderHelps)
	if len(v.Handovers()) == 0 && plan.AwaitsSnapshots(plan.Input{View: v, Rights: c.latestRights()}) {
		// The leader moves none of this node's streams, and waiting would use up the stopped members' grace period.
		streams = 0
		partitions = 0
	}
	switch {
	case streams > 0 || partitions > 0:
		return fmt.Sprintf("%d streams are not handed over, and %d partitions have no other in-sync replica", streams, partitions)
	case leaderHelps && !c.othersHaveQuorum(v):
		return "the members that keep running have no quorum yet"
	}
	return ""
}

// othersHaveQuorum reports whether the other voters that keep running are a quorum.
func (c *Control) othersHaveQuorum(v *state.View) bool {
	peers := c.peers()
	roles := c.roles()
	votes := 0
	for _, m := range v.Members {
		isVoter := roles[m.ServerID] == RoleVoter || roles[m.ServerID] == RoleLeader
		if isVoter && peers[m.ServerID].Alive && !m.Draining {
			votes++
		}
	}
	return votes >= c.Quorum().Needed
}

func (c *Control) hasSuccessor(v *state.View) bool {
	q := c.Quorum()
	return q.Alive >= q.Needed && len(c.successors(v)) > 0
}

// successors returns the other members that are alive and keep running.
func (c *Control) successors(v *state.View) map[string]bool {
	peers := c.peers()
	out := map[string]bool{}
	for _, m := range v.Members {
		if peers[m.ServerID].Alive && m.TakesStreams() && m.Stuck == "" {
			out[m.Name] = true
		}
	}
	return out
}

// soleReplicas counts the partitions that are in sync here and on none of others. Unless the leader replicates them, it
// counts only those that one of others resyncs.
func (c *Control) soleReplicas(v *state.View, others map[string]bool, replicated bool) (n int) {
	for i, owners := range v.Owners {
		p := uint32(i)
		resyncs := slices.ContainsFunc(owners, func(o state.Owner) bool { return others[o.Name] && !v.Ready(p, o.Name) })
		soleStripes := v.Owned(p, c.cfg.Self.Name)
		for _, o := range owners {
			if others[o.Name] && v.Ready(p, o.Name) {
				soleStripes &= o.Except
			}
		}
		getsReplica := replicated || resyncs
		if getsReplica && v.Ready(p, c.cfg.Self.Name) && soleStripes != 0 {
			n++
		}
	}
	return n
}

// stillServes reports whether a leaving member must stay: clients need Config.DrainDelay to notice
// that it is not ready, and the successors of its streams need its sessions.
func (c *Control) stillServes(name string, now time.Time) bool {
	since, known := c.leader.leaving[name]
	return !known || now.Sub(since) < c.cfg.DrainDelay || streamsToHandOver(c.View(), name) > 0
}

// noteLeaving records when this leader first saw each member leave.
func (l *leaderState) noteLeaving(v *state.View, now time.Time) {
	leaving := map[string]time.Time{}
	for _, m := range v.Members {
		if m.Phase == state.Leaving {
			leaving[m.Name] = cmp.Or(l.leaving[m.Name], now)
		}
	}
	l.leaving = leaving
}
