package runner

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
	"github.com/kvcluster/kvcluster/router/api"
)

// shareLimit is the time from the start of a new node's process until it must have its streams.
const shareLimit = 30 * time.Second

// aftermath checks that a fault has left nothing behind. It is not among the kinds, because it only follows them.
var aftermath = kind{name: "aftermath", run: joinUnderNewLeader, effect: check.Planned, loss: check.LossNone}

// withAftermath returns the units with that check after each step.
func withAftermath(units []unit) []unit {
	out := make([]unit, len(units))
	for i, u := range units {
		for _, s := range u {
			out[i] = append(out[i], s, step{Kind: aftermath.name, Seed: s.Seed})
		}
	}
	return out
}

// joinUnderNewLeader changes the leader, and requires a new node to get its streams. That node then leaves again.
func joinUnderNewLeader(t *trial) error {
	// A new worker would go to the new node even while all moves are held.
	t.traffic.SuspendRegistrations()
	if err := t.changeLeader(); err != nil {
		return err
	}
	began := time.Now()
	n, err := t.beginJoin()
	if err != nil {
		return err
	}
	if err := t.awaitShare(n, began); err != nil {
		return err
	}
	if err := t.awaitBalanced(t.ctx); err != nil {
		return err
	}
	if err := t.beginLeave(n); err != nil {
		return err
	}
	return t.finishLeave(n)
}

// changeLeader restarts the leader, which transfers its leadership first.
func (t *trial) changeLeader() error {
	former := t.leader
	t.target(former)
	if err := t.restart(former, 0, func(n *node) error { return t.start(n) }); err != nil {
		return err
	}
	if err := t.survey(); err != nil {
		return err
	}
	t.observed("%s leads after the restart of %s", t.leader.name, former.name)
	return nil
}

// awaitShare waits until a node has its share of the streams, both by their number and by the leader's account.
func (t *trial) awaitShare(n *node, began time.Time) error {
	want := max(1, len(t.traffic.Workers())/len(t.nodes))
	return poll(t.ctx, 100*time.Millisecond, func() error {
		members, err := get[[]api.Member](t.ctx, t.leader, "/members")
		if err != nil {
			return err
		}
		var m api.Member
		if i := slices.IndexFunc(members, func(m api.Member) bool { return m.Name == n.name }); i >= 0 {
			m = members[i]
		}
		took := time.Since(began)
		progress := fmt.Sprintf("%s has %d streams after %.1f s", n.name, m.Sources, took.Seconds())
		missing := fmt.Errorf("%s, want %d within %v; the leader's reason: %q", progress, want, shareLimit, m.BelowShare.Reason)
		switch {
		case took > shareLimit:
			return final{missing}
		case m.Sources < want || m.BelowShare.Cause != "":
			return missing
		}
		t.observed("%s", progress)
		return nil
	})
}
