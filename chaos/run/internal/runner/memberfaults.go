package runner

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// beginJoin starts a new node with an empty disk.
func (t *trial) beginJoin() (*node, error) {
	n, err := t.add()
	if err != nil {
		return nil, err
	}
	n.joins = true
	t.target(n)
	return n, t.start(n)
}

func (t *trial) finishJoin(n *node) error {
	if err := t.awaitBalanced(t.ctx); err != nil {
		return err
	}
	t.observed("%s owns replicas in a cluster of %d", n.name, len(t.nodes))
	return nil
}

func join(t *trial) error {
	n, err := t.beginJoin()
	if err != nil {
		return err
	}
	return t.finishJoin(n)
}

func (t *trial) beginLeave(n *node) error {
	if err := t.except(n)[0].api.Post(t.ctx, "/members/"+n.name+"/leave", nil, nil); err != nil {
		return fmt.Errorf("ask %s to leave: %w", n.name, err)
	}
	return nil
}

// finishLeave waits until n has exited with 0 and the others have removed it.
func (t *trial) finishLeave(n *node) error {
	if err := n.Wait(stepLimit); err != nil {
		return fmt.Errorf("%s, which leaves, %w", n.name, err)
	}
	return t.awaitRemoval(n)
}

func (t *trial) awaitRemoval(n *node) error {
	t.forget(n)
	return poll(t.ctx, 250*time.Millisecond, func() error {
		members, err := get[[]api.Member](t.ctx, t.nodes[0], "/members")
		if err != nil {
			return err
		}
		if slices.ContainsFunc(members, func(m api.Member) bool { return m.Name == n.name }) {
			return fmt.Errorf("%s is still a member", n.name)
		}
		t.observed("%s is gone from a cluster of now %d", n.name, len(members))
		return nil
	})
}

func leave(t *trial) error {
	n := t.victims(1)[0]
	if err := t.beginLeave(n); err != nil {
		return err
	}
	return t.finishLeave(n)
}

// killDuringJoin kills the leader, the new node or another owner while replicas move.
func killDuringJoin(t *trial) error {
	n, err := t.beginJoin()
	if err != nil {
		return err
	}
	victim := []*node{t.leader, n, t.pick(1, t.except(t.leader, n))[0]}[t.rng.IntN(3)]
	if err := t.killDuringMove(victim, t.except(victim, n)[0]); err != nil {
		return err
	}
	return errors.Join(t.start(victim), t.finishJoin(n))
}

// killDuringLeave kills the leader or a receiver while a node's replicas move away.
func killDuringLeave(t *trial) error {
	followers := t.pick(2, t.except(t.leader))
	n, victim := t.target(followers[0])[0], []*node{t.leader, followers[1]}[t.rng.IntN(2)]
	if err := t.beginLeave(n); err != nil {
		return err
	}
	if err := t.killDuringMove(victim, t.except(victim, n)[0]); err != nil {
		return err
	}
	return errors.Join(t.start(victim), t.finishLeave(n))
}

// killDuringMove kills victim at a moment when witness lists an uncommitted shard map change.
// The victim is stopped first and the change is read again, because a move takes only milliseconds.
func (t *trial) killDuringMove(victim, witness *node) error {
	t.target(victim)
	changes := func() int {
		status, err := get[api.Status](t.ctx, witness, "/status")
		if err != nil || status.Cluster == nil {
			return 0
		}
		return status.Cluster.Changes
	}
	missed := errors.New("no move was in progress")
	err := poll(t.ctx, 5*time.Millisecond, func() error {
		if changes() == 0 {
			return missed
		}
		if err := victim.Signal(syscall.SIGSTOP); err != nil {
			return final{err}
		}
		if n := changes(); n > 0 {
			t.observed("%d shard map changes were in progress", n)
			return nil
		}
		return errors.Join(missed, victim.Signal(syscall.SIGCONT))
	})
	if err != nil {
		return err
	}
	return t.killAndHold(victim)
}
