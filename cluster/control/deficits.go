package control

import (
	"context"
	"fmt"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Deficits returns plan.Deficits as of the leader's latest round of health checks. Only the leader knows the event
// rates and the holds, so other nodes ask it. The result must not be modified.
func (c *Control) Deficits(ctx context.Context) (map[string]plan.Deficit, error) {
	if own := c.deficits.Load(); own != nil {
		return *own, nil
	}
	name, err := c.leaderName()
	if err != nil {
		return nil, err
	}
	body, err := c.deps.Calls.Call(ctx, name, methodDeficits, nil)
	if err != nil {
		return nil, err
	}
	var deficits map[string]plan.Deficit
	if err := state.Unmarshal(body, &deficits); err != nil {
		return nil, fmt.Errorf("response to %s from %s: %w", methodDeficits, name, err)
	}
	return deficits, nil
}

func (c *Control) serveDeficits(context.Context, string, []byte) ([]byte, error) {
	own := c.deficits.Load()
	if own == nil {
		return nil, raftlog.ErrNoLeader
	}
	return msgpack.Marshal(*own)
}

// publishDeficits updates the result of Deficits, once in each round of health checks.
func (c *Control) publishDeficits(now time.Time, in plan.Input) {
	if !c.leader.deficitsDue {
		return
	}
	c.leader.deficitsDue = false

	deficits := plan.Deficits(in)
	cause, reason := c.leader.pacing.explainWait(now, in)
	for name, d := range deficits {
		if d.Cause == plan.CauseMoving && cause != "" {
			d.Cause = cause
			d.Reason = reason
			deficits[name] = d
		}
	}
	c.deficits.Store(&deficits)
}

// explainWait returns why the leader does not let the planner move streams for balance, or empty strings.
func (p *pacing) explainWait(now time.Time, in plan.Input) (cause, reason string) {
	if owner := unresponsiveOwner(in.View, in.Rights); owner != "" {
		return "owner_unresponsive", fmt.Sprintf("a handover needs the replicas of %s, which is starting or does not respond", owner)
	}
	left := p.movedAt.Add(p.delay).Sub(now)
	switch {
	case in.Streams.Behind || in.Streams.Balancing:
		return "", ""
	case in.Hold:
		return "settling", "the members or the leader have just changed"
	case left > 0:
		roundedUp := left.Truncate(time.Second) + time.Second
		return "paced", fmt.Sprintf("the load has changed since streams last moved; they move again in %v", roundedUp)
	}
	return "", ""
}
