package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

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

// Drain hands this node's leadership and streams to other nodes. It also waits for resyncs of
// partitions of which this node has the only in-sync replica, and then until notBefore.
func (c *Control) Drain(ctx context.Context, notBefore time.Time) error {
	for {
		v := c.View()
		self, _ := v.Member(c.cfg.Self.Name)
		streams, partitions := streamsToHandOver(v, self.Name), c.soleReplicas(v)
		switch {
		case !c.isMember() || !c.hasSuccessor(v):
			return ErrNoSuccessor
		case !v.Supports(state.Protocol8):
			streams = 0 // they fail over when this process ends
		case !self.Draining:
			actx, cancel := context.WithTimeout(ctx, drainAttempt)
			_ = c.propose(actx, state.Command{Drain: &state.Drain{Member: self.Name, Boot: self.Boot}}) // the view shows the outcome
			cancel()
		}
		if !c.ending.Swap(true) {
			c.poke()
		}
		if streams == 0 && partitions == 0 && !time.Now().Before(notBefore) {
			return nil
		}
		select {
		case <-ctx.Done():
			if streams == 0 && partitions == 0 {
				return nil
			}
			return fmt.Errorf("%d streams are not handed over, and %d partitions have no other in-sync replica: %w", streams, partitions, ctx.Err())
		case <-time.After(drainPoll):
		}
	}
}

func (c *Control) hasSuccessor(v *state.View) bool {
	q := c.Quorum()
	return q.Alive >= q.Needed && len(c.successors(v)) > 0
}

// successors returns the other members that are alive and keep running.
func (c *Control) successors(v *state.View) map[string]bool {
	peers, out := c.peers(), map[string]bool{}
	for _, m := range v.Members {
		if peers[m.ServerID].Alive && m.TakesStreams() && m.Stuck == "" {
			out[m.Name] = true
		}
	}
	return out
}

// soleReplicas counts the partitions that are in sync only here while another owner resyncs them.
func (c *Control) soleReplicas(v *state.View) (n int) {
	others := c.successors(v)
	for i, owners := range v.Owners {
		p := uint32(i)
		resyncs := slices.ContainsFunc(owners, func(o state.Owner) bool { return others[o.Name] && !v.Ready(p, o.Name) })
		if resyncs && v.Ready(p, c.cfg.Self.Name) && v.ReadyReplicas(p, func(name string) bool { return others[name] }) == 0 {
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
		if since, known := l.leaving[m.Name]; m.Phase == state.Leaving && known {
			leaving[m.Name] = since
		} else if m.Phase == state.Leaving {
			leaving[m.Name] = now
		}
	}
	l.leaving = leaving
}
