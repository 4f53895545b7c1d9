package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Progress counts what a leaving member has yet to transfer.
type Progress struct {
	Partitions int // partitions that it owns
	Sources    int // streams that it ingests
}

// BeginLeave commits that a member is leaving. The leader then drains and removes it. A dead member
// cannot be drained, so BeginLeave fails with ErrDead.
func (c *Control) BeginLeave(ctx context.Context, name string) error {
	m, ok := c.View().Member(name)
	if !ok {
		return fmt.Errorf("leave: %w: %s", ErrNotMember, name)
	}
	if !c.seemsAlive(m) {
		return fmt.Errorf("leave %s: %w and cannot be drained: restart it first, or run kvcluster remove %s", name, ErrDead, name)
	}
	if err := c.propose(ctx, state.Command{Leave: &name, Boots: c.knownBootIDs(m)}); err != nil {
		return fmt.Errorf("leave: %w", err)
	}
	return nil
}

// propose is Propose for commands whose only result is an error.
func (c *Control) propose(ctx context.Context, cmd state.Command) error {
	r, err := c.Propose(ctx, cmd)
	if err != nil {
		return err
	}
	return r.Err()
}

// Leave calls BeginLeave and waits until the member has left. It may be called on any node, and
// repeated. The leave continues if ctx ends. If progress is not nil, Leave calls it on the caller's
// goroutine after each change. The last active member cannot leave.
func (c *Control) Leave(ctx context.Context, name string, progress func(Progress)) error {
	if err := c.BeginLeave(ctx, name); err != nil {
		return err
	}
	last := Progress{-1, -1}
	for {
		changed := c.changed.Next()
		v := c.View()
		if m, ok := v.Member(name); !ok || m.Phase != state.Leaving {
			return nil // a member that is not leaving has left and rejoined
		}
		if p := progressOf(v, name); p != last && progress != nil {
			last = p
			progress(p)
		}
		select {
		case <-changed:
		case <-c.removed:
			if name == c.cfg.Self.Name {
				return nil
			}
			return fmt.Errorf("leave of %s: %w", name, ErrRemoved)
		case <-ctx.Done():
			p := progressOf(v, name)
			return fmt.Errorf("%s is still leaving, with %d partitions and %d streams left: %w", name, p.Partitions, p.Sources, ctx.Err())
		}
	}
}

// LeaveAtShutdown makes this node leave, and waits until it is removed. It fails with ErrNoSuccessor as soon as
// the other members cannot take over, as when all of them shut down. The node's next process then stays a member.
func (c *Control) LeaveAtShutdown(ctx context.Context) error {
	for !c.isRemoved() {
		v := c.View()
		switch self, _ := v.Member(c.cfg.Self.Name); {
		case !c.isMember(): // about to be admitted, or just removed
		case !c.hasSuccessor(v):
			return ErrNoSuccessor
		case self.Phase != state.Leaving:
			attemptCtx, cancel := context.WithTimeout(ctx, drainAttempt)
			leave := state.Command{Leave: &self.Name, Boots: []uint64{self.Boot}, AtShutdown: true}
			_ = c.propose(attemptCtx, leave) // the view shows the outcome
			cancel()
		}
		select {
		case <-ctx.Done():
			p := progressOf(v, c.cfg.Self.Name)
			return fmt.Errorf("%d partitions and %d streams are left: %w", p.Partitions, p.Sources, ctx.Err())
		case <-c.removed:
		case <-time.After(c.cfg.Tick):
		}
	}
	return nil
}

func progressOf(v *state.View, name string) (p Progress) {
	for _, owners := range v.Owners {
		if slices.ContainsFunc(owners, func(o state.Owner) bool { return o.Name == name }) {
			p.Partitions++
		}
	}
	p.Sources = v.Workload(name).Sources
	return p
}

// Remove removes a member that will not return. Its replicas and streams are reassigned immediately.
//
// For a live member it fails with ErrAlive unless force is set, because data that only this member holds
// is lost. It fails with ErrMajority if the quorum depends on the member. A process that is still
// running exits once it has learned of the removal and is no longer a voter. A member that restarts
// before the removal is committed stays.
func (c *Control) Remove(ctx context.Context, name string, force bool) error {
	m, ok := c.View().Member(name)
	if !ok {
		return fmt.Errorf("remove: %w: %s", ErrNotMember, name)
	}
	if !force && c.seemsAlive(m) {
		return fmt.Errorf("remove %s: %w: use leave, or --force (?force=true over HTTP); "+
			"a killed node is detected as dead within seconds", name, ErrAlive)
	}
	if len(c.View().Members) == 1 {
		return fmt.Errorf("remove %s: %w: it is the only member; end its process instead", name, ErrMajority)
	}
	if err := c.mayRemove(m); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	if err := c.propose(ctx, state.Command{Remove: &name, Boots: c.knownBootIDs(m)}); err != nil {
		return fmt.Errorf("remove %s: %w", name, err)
	}
	return nil
}

// knownBootIDs returns a member's boot ID in the log and, if different, its boot ID in gossip. A removal
// applies only to those processes. Without that limit, a removal that waits for a leader could remove a
// restarted process, possibly the voter that restored the quorum. Without the ID from gossip, a process
// that was not admitted yet would be admitted after the removal.
func (c *Control) knownBootIDs(m state.Member) []uint64 {
	out := []uint64{m.Boot}
	if p, ok := c.peers()[m.ServerID]; ok && p.Boot != 0 && p.Boot != m.Boot {
		out = append(out, p.Boot)
	}
	return out
}

// mayRemove fails with ErrMajority if m is a live voter that the quorum depends on.
func (c *Control) mayRemove(m state.Member) error {
	servers, _, err := c.listServers(c.peers())
	if err != nil {
		return err
	}
	for _, s := range servers {
		liveVoter := s.voter && s.alive()
		if s.id == m.ServerID && liveVoter && !hasQuorumWithout(servers, s.id) {
			return fmt.Errorf("%w: bring dead members back first, or remove them", ErrMajority)
		}
	}
	return nil
}

func (c *Control) seemsAlive(m state.Member) bool {
	if m.Name == c.cfg.Self.Name {
		return true
	}
	return slices.ContainsFunc(c.deps.Gossip.Peers(), func(p gossip.Peer) bool {
		return p.Name == m.Name && p.ServerID == m.ServerID && p.Alive
	})
}

func (c *Control) isRemoved() bool {
	select {
	case <-c.removed:
		return true
	default:
		return false
	}
}

// mayExit reports whether this removed process is no longer a voter. A voter that exits counts as dead
// to Raft. One more failure could then lose the quorum that is needed to demote it. The local
// configuration may be outdated, because a removed server receives no entries, so mayExit also asks the
// leader.
func (c *Control) mayExit(ctx context.Context) bool {
	if votes, err := c.hasVote(c.cfg.Self.ServerID); err == nil && !votes {
		return true
	}
	for id, p := range c.peers() {
		if !p.Alive || id == c.cfg.Self.ServerID {
			continue
		}
		attemptCtx, cancel := context.WithTimeout(ctx, rpcTimeout)
		response, err := c.callWithIdentity(attemptCtx, p.Name, methodVotes)
		cancel()
		if err == nil && len(response) == 1 {
			return response[0] == 0
		}
	}
	return false
}

// withdrawEvery is the delay between Withdraw's attempts.
const withdrawEvery = 100 * time.Millisecond

// Withdraw undoes this process's join. If the log lists it as a member, it is removed, unless the cluster
// needs it. Withdraw returns once the removal is committed. It works through other nodes, because this
// node may never have received the log. It retries while they do not know the member, because the leader
// may be about to admit it.
//
// A peer refuses with ErrNeeded or ErrMajority.
func (c *Control) Withdraw(ctx context.Context) error {
	for {
		var refusal error
		for id, p := range c.peers() {
			if !p.Alive || id == c.cfg.Self.ServerID {
				continue
			}
			attemptCtx, cancel := context.WithTimeout(ctx, rpcTimeout) // the first response may be lost
			response, err := c.callWithIdentity(attemptCtx, p.Name, methodWithdraw)
			cancel()
			if err == nil && len(response) > 0 {
				return nil
			}
			if errors.Is(err, ErrNeeded) || errors.Is(err, ErrMajority) {
				refusal = err
			}
		}
		if refusal != nil {
			return refusal
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("cancel the join of %s: %w", c.cfg.Self.Name, ctx.Err())
		case <-c.removed:
			return nil
		case <-time.After(withdrawEvery):
		}
	}
}

// serveWithdraw removes a process that is exiting before it has finished joining.
func (c *Control) serveWithdraw(ctx context.Context, _ string, req []byte) ([]byte, error) {
	var requester identity
	if err := state.Unmarshal(req, &requester); err != nil {
		return nil, err
	}
	v := c.View()
	for _, m := range v.Members {
		if m.ServerID != requester.ServerID || m.Boot != requester.Boot {
			continue
		}
		if p, alone := c.soleOwnedPartition(m.Name); alone {
			return nil, fmt.Errorf("%w: only %s has partition %d", ErrNeeded, m.Name, p)
		}
		return []byte{1}, c.Remove(ctx, m.Name, true)
	}
	if v.WasRemoved(requester.ServerID, requester.Boot) {
		return []byte{1}, nil
	}
	return nil, nil
}

// soleOwnedPartition returns a partition in which a member owns a stripe that no other live member serves.
func (c *Control) soleOwnedPartition(name string) (partition uint32, found bool) {
	v := c.View()
	for p, owners := range v.Owners {
		soleStripes := v.Owned(uint32(p), name)
		for _, o := range owners {
			m, isMember := v.Member(o.Name)
			inSync := isMember && o.Boot == m.Boot
			if o.Name != name && inSync && c.seemsAlive(m) {
				soleStripes &= o.Except
			}
		}
		if soleStripes != 0 {
			return uint32(p), true
		}
	}
	return 0, false
}
