package control

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

// plan ends the handovers that cannot complete, or else runs the planner, and proposes the commands. After an empty
// plan, the planner does not run again until its input changes.
func (c *Control) plan(ctx context.Context, peers map[string]gossip.Peer) error {
	now := time.Now()
	view, rights, health := c.followRoster(peers)
	pacing := &c.leader.pacing
	c.leader.noteLeaving(view, now)
	pacing.follow(now, view, rights)
	c.roster.NoteChange(pacing.lastChange())

	evacuation := evacuation{view: view, rights: rights, rates: &pacing.rates}
	cmds := c.endHandovers(now, evacuation, health)
	if len(cmds) > 0 {
		return c.proposePlan(ctx, view.Index, cmds)
	}

	input := c.plannerInput(now, view, rights)
	input.Streams.Movable = evacuation.withOverdue(input.Streams.Movable)
	c.publishDeficits(now, input)
	limit, free, freeForBalance := pacing.handoverBudget(input)
	rebalances := freeForBalance > 0 && pacing.due(now, input.Streams) && unresponsiveOwner(view, rights) == ""
	if now.Before(c.leader.nextPlanAt) {
		return nil
	}
	if rebalances {
		input.MaxRebalanced = freeForBalance
	} else if c.leader.lastEmptyPlan.matches(input) {
		return nil
	}

	input.FreeHandovers = &free
	cmds = plan.Next(input)
	if rebalances {
		moves := slices.ContainsFunc(cmds, func(cmd state.Command) bool { return movesForBalance(view, health, cmd) })
		pacing.planned(now, moves, len(view.Handovers()) > 0)
		pacing.updateJoining(input.Hold)
	}
	failovers, rest := evacuation.split(cmds)
	cmds = append(failovers, offerInstead(view, health, limit, rest)...)
	if len(cmds) == 0 {
		c.leader.lastEmptyPlan = fingerprintOf(input)
		return nil
	}
	cmds = c.withoutEarlyRemovals(now, cmds)
	if len(cmds) == 0 {
		return nil
	}

	if err := c.proposePlan(ctx, view.Index, cmds); err != nil {
		c.leader.nextPlanAt = now.Add(refusalBackoff)
		return fmt.Errorf("plan: %w", err)
	}
	c.noteFailovers(view, health, cmds)
	c.wakeRun()
	return nil
}

// endHandovers returns commands that cancel or force handovers. The planner should see their result.
func (c *Control) endHandovers(now time.Time, e evacuation, health map[string]plan.Health) []state.Command {
	if cmds := e.withdrawOffers(); len(cmds) > 0 {
		return cmds
	}
	if cmds := withdrawUnreachable(e.view, c.leader.pacing.unreachable); len(cmds) > 0 {
		return cmds
	}
	c.leader.handovers.renew(now, c.deps.Pressure.Adopting)
	cmds := c.leader.handovers.overdue(now, e.view, health, c.deps.Pressure.Slow)
	for _, cmd := range cmds {
		if h := cmd.Handover; h.Step == state.HandoverCancel {
			c.holdAfterCancel(now, h.Source, e.view.Assignment(h.Source).Handover, e.rights)
		}
	}
	return cmds
}

// plannerInput takes the latest measurements, and returns the input for a plan that moves no stream for balance.
func (c *Control) plannerInput(now time.Time, view *state.View, rights map[string]roster.Rights) plan.Input {
	input := plan.Input{
		View:     view,
		Rights:   rights,
		MaxMoves: c.cfg.MaxMoves,
		Headroom: c.headroom(view),
		Hold:     now.Sub(c.leader.lastAdmission) < c.cfg.Settle,
	}
	if input.Headroom != nil && input.Headroom.Utilization() > budget.TightUtilization {
		c.leader.pacing.delay = 0 // streams must leave that member before it drops blocks
	}
	weights := &c.leader.weights
	weights.update(now, c.cfg.WeighEvery, c.deps.Sizes, input)
	input.Weights = weights.used
	input.Loads = weights.loads
	input.MaxMoves = weights.latest.MaxMoves(input.MaxMoves)
	// Wait for weights, so as not to undo a weighted placement by the previous leader.
	input.Hold = input.Hold || input.Weights == nil
	input.Streams = c.leader.pacing.streams(now)
	return input
}

// withoutEarlyRemovals drops the removals of members that still vote or serve. A later plan repeats them.
func (c *Control) withoutEarlyRemovals(now time.Time, cmds []state.Command) []state.Command {
	return slices.DeleteFunc(cmds, func(cmd state.Command) bool {
		return cmd.Remove != nil && (c.votes(*cmd.Remove) || c.stillServes(*cmd.Remove, now))
	})
}

// planFingerprint holds what a plan depends on, unless it moves streams for balance.
type planFingerprint struct {
	scalars planScalars
	rights  map[string]roster.Rights
	weights []float64
}

// planScalars is the comparable part of a planFingerprint. Measurements are immutable, so their addresses identify them.
type planScalars struct {
	viewIndex uint64
	settling  bool // see plan.Input.Hold
	balancing bool
	relieving bool
	loads     *plan.Loads
	headroom  *plan.Headroom
}

func fingerprintOf(in plan.Input) *planFingerprint {
	scalars := planScalars{
		viewIndex: in.View.Index,
		settling:  in.Hold,
		balancing: in.Streams.Balancing,
		relieving: in.Streams.Relieving,
		loads:     in.Loads,
		headroom:  in.Headroom,
	}
	return &planFingerprint{scalars: scalars, rights: in.Rights, weights: in.Weights}
}

// matches reports whether an input has this fingerprint. f may be nil.
func (f *planFingerprint) matches(in plan.Input) bool {
	if f == nil {
		return false
	}
	other := fingerprintOf(in)
	return f.scalars == other.scalars && maps.Equal(f.rights, other.rights) && slices.Equal(f.weights, other.weights)
}

const (
	// weighEvery is the interval at which measured weights are compared with the planner's. New weights
	// are adopted after unevenChecks consecutive checks show an imbalance. A short burst therefore moves
	// nothing, yet a hot prefix is striped before it exhausts its owners' memory.
	weighEvery   = 3 * time.Second
	unevenChecks = 3
)

// weighing holds the partition weights that the leader plans with. It belongs to the goroutine of Run.
type weighing struct {
	used    []float64   // nil until the first measurement
	loads   *plan.Loads // measured together with used
	latest  *plan.Loads // of the last check, adopted or not
	checked time.Time   // time of the last check
	uneven  int         // consecutive checks that showed an imbalance
}

// update adopts the measured weights if they have shown a lasting imbalance in the placement of in. It
// adopts the first measurement immediately.
func (w *weighing) update(now time.Time, every time.Duration, sizes Sizes, in plan.Input) {
	if w.used != nil && now.Sub(w.checked) < every {
		return
	}
	w.checked = now
	weights := sizes.Weights()
	in.Weights = w.used
	in.Loads = sizes.Loads()
	w.latest = in.Loads
	if weights == nil || !plan.Reweigh(in, weights) {
		w.uneven = 0
		return
	}
	w.uneven++
	if w.uneven >= unevenChecks || w.used == nil {
		w.used = weights
		w.loads = in.Loads
		w.uneven = 0
	}
}

// headroom returns plan.Input.Headroom. It is nil while memory is ample, so that a new measurement causes no new plan.
func (c *Control) headroom(v *state.View) *plan.Headroom {
	if headroom := c.deps.Sizes.Headroom(); headroom.Binds(v) {
		return headroom
	}
	return nil
}

// Shortfalls returns plan.Shortfalls as this node sees the members.
func (c *Control) Shortfalls(headroom *plan.Headroom) (now uint64, without map[string]uint64) {
	return plan.Shortfalls(plan.Input{View: c.View(), Rights: c.latestRights(), Headroom: headroom})
}

// SetReplicas changes the replication factor. The leader then adds or drops replicas.
func (c *Control) SetReplicas(ctx context.Context, n int) error {
	return c.propose(ctx, state.Command{Replicas: &n})
}
