package control

import (
	"cmp"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

const (
	// maxHandovers bounds concurrent handovers, because the successor buffers each stream meanwhile. balanceHandovers
	// replaces it for moves that only balance.
	maxHandovers     = 32
	balanceHandovers = 12
	// Both grow in proportion to a fleet above fleetUnit. A move then takes as many plans and entries as in a small one.
	// Above maxFleetUnits, an offer could time out while it waits for its successor.
	fleetUnit     = 1000
	maxFleetUnits = 16
	// handoverBlocks bounds their blocks, so that none times out in the successor's queue.
	handoverBlocks = 2_000_000
	// handoverTimeout is how long a handover may make no progress before it is cancelled or becomes a failover.
	handoverTimeout = 10 * time.Second
)

// handoverLimit returns how many handovers may run at once. loads may be nil.
func handoverLimit(v *state.View, loads *plan.Loads) int {
	limit := forFleet(v, maxHandovers)
	if loads == nil {
		return limit
	}
	blocksPerSource := loads.Total() / float64(max(1, v.NumAssignments()))
	return min(max(2, int(handoverBlocks/max(1, blocksPerSource))), limit)
}

func forFleet(v *state.View, handovers int) int {
	return handovers * min(max(v.NumAssignments(), fleetUnit), maxFleetUnits*fleetUnit) / fleetUnit
}

// freeHandovers returns how many more may begin under a limit that has grown from base. A plan that moves streams
// passes over the fleet, so it waits until half of the growth is free.
func freeHandovers(limit, base, running int) int {
	if free := limit - running; free > 0 && 2*free >= limit-base {
		return free
	}
	return 0
}

// reliefLimit replaces handoverLimit while a member is behind. Its streams should all leave while they are still
// current, but the successors must buffer them for seconds, and an overflow loses batches. rate is
// streamRates.mean.
func reliefLimit(limit, successors int, rate float64) int {
	const maxFactor = 16
	const bytesPerSecond = 12 << 20 // that one successor can buffer
	if rate == 0 {
		return limit
	}
	bufferable := float64(successors) * bytesPerSecond / rate
	return max(limit, int(min(maxFactor*float64(limit), bufferable)))
}

// movesForBalance reports whether a planned command takes a source from a member that could keep it.
func movesForBalance(v *state.View, health map[string]plan.Health, cmd state.Command) bool {
	if cmd.Assign == nil {
		return false
	}
	from, ok := v.Member(v.Assignment(cmd.Assign.Source).Node)
	return ok && from.TakesStreams() && isAlive(health, from.Name)
}

// offerInstead replaces the planned assignments of sources whose ingest node is alive with
// offers. Those beyond the limit are dropped and planned again later.
func offerInstead(v *state.View, health map[string]plan.Health, limit int, cmds []state.Command) (out []state.Command) {
	available := limit - len(v.Handovers())
	for _, cmd := range cmds {
		if cmd.Assign == nil {
			out = append(out, cmd)
			continue
		}
		a := v.Assignment(cmd.Assign.Source)
		assigned := a.Node != ""
		switch {
		case !assigned || !isAlive(health, a.Node):
			out = append(out, cmd)
		case available > 0:
			available--
			offer := state.AdvanceHandover{
				Source:          cmd.Assign.Source,
				AssignmentEpoch: a.AssignmentEpoch,
				Step:            state.HandoverOffer,
				To:              cmd.Assign.Node,
			}
			out = append(out, state.Command{Handover: &offer})
		}
	}
	return out
}

func isAlive(health map[string]plan.Health, name string) bool {
	h, known := health[name]
	return known && h == plan.Alive
}

// handoverDeadlines records the latest progress of each handover, by source.
type handoverDeadlines map[uint64]handoverProgress

type handoverProgress struct {
	state.Handover
	epoch uint64 // the source's assignment epoch
	due   admission.Deadline
}

// handoverQueue is the work that a handover waits behind: the outgoing node's reading, or the successor's adoptions.
type handoverQueue struct {
	node     string
	released bool
}

// queue returns the handover's queue, and the Raft index at which it entered it.
func (p handoverProgress) queue() (handoverQueue, uint64) {
	if p.Released() {
		return handoverQueue{p.To, true}, p.epoch
	}
	return handoverQueue{p.From, false}, p.ID
}

// served returns, for each queue, the lowest index of the handovers that have passed it since the previous view.
// That is progress for those that entered it no earlier.
func (deadlines handoverDeadlines) served(v *state.View) map[handoverQueue]uint64 {
	out := map[handoverQueue]uint64{}
	for source, p := range deadlines {
		a := v.Assignment(source)
		finished := p.Released() && a.AssignmentEpoch == p.epoch && a.Handover.ID != p.ID
		released := p.Offered() && a.Handover.ID == p.ID && a.Handover.Released()
		if finished || released {
			q, entered := p.queue()
			out[q] = min(cmp.Or(out[q], entered), entered)
		}
	}
	return out
}

// renew gives more time to the released handovers whose successor is receiving blocks. adopting is Pressure.Adopting.
func (deadlines handoverDeadlines) renew(now time.Time, adopting func(member string) bool) {
	for source, p := range deadlines {
		if p.Released() && adopting(p.To) {
			p.due.Renew(now, handoverTimeout)
			deadlines[source] = p
		}
	}
}

// overdue returns the commands that end handovers which cannot complete. The planner fails
// over those whose ingest node is dead. slow is Pressure.Slow.
func (deadlines *handoverDeadlines) overdue(
	now time.Time, v *state.View, health map[string]plan.Health, slow func(member string) bool,
) (out []state.Command) {
	seen := handoverDeadlines{}
	served := deadlines.served(v)
	for _, source := range v.Handovers() {
		a := v.Assignment(source)
		h := a.Handover
		if !isAlive(health, a.Node) {
			continue
		}
		last := (*deadlines)[source]
		due := last.due
		q, entered := last.queue()
		ahead, anyServed := served[q]
		queueAdvanced := anyServed && ahead <= entered
		newStep := last.ID != h.ID || last.epoch != a.AssignmentEpoch
		if newStep || queueAdvanced {
			due = admission.NewDeadline(now, handoverTimeout)
		}
		from, _ := v.Member(h.From)
		optional := h.Offered() && from.TakesStreams() // balance is not worth a failover
		// A failover would repeat the work and may lose the blocks. A successor whose adoption fails still forces one.
		extend := !optional && (slow(h.From) || slow(h.To))
		late := due.Expired(now, extend)
		seen[source] = handoverProgress{h, a.AssignmentEpoch, due}
		switch {
		case !isAlive(health, h.To), late && optional:
			out = append(out, advanceHandover(v, source, state.HandoverCancel))
		case late:
			out = append(out, advanceHandover(v, source, state.HandoverForce))
		}
	}
	*deadlines = seen
	return out
}

// streamsToHandOver counts the sources that a member ingests and that could move, and those
// whose successor still depends on its replicas.
func streamsToHandOver(v *state.View, name string) (n int) {
	n = v.Workload(name).Movable()
	for _, id := range v.Handovers() {
		if a := v.Assignment(id); a.Handover.From == name && a.Node != name {
			n++
		}
	}
	return n
}

// advanceHandover returns the command that applies a step to a source's current handover.
func advanceHandover(v *state.View, source uint64, step state.HandoverStep) state.Command {
	a := v.Assignment(source)
	return state.Command{Handover: &state.AdvanceHandover{Source: source, AssignmentEpoch: a.AssignmentEpoch, ID: a.Handover.ID, Step: step}}
}

// unresponsiveOwner returns a live member that has replicas and does not respond, or "". A successor must fence
// every owner, so any handover would pause its stream until that member responds or counts as stuck.
func unresponsiveOwner(v *state.View, rights map[string]roster.Rights) string {
	for _, m := range v.Members {
		if rights[m.Name].Unresponsive && progressOf(v, m.Name).Partitions > 0 {
			return m.Name
		}
	}
	return ""
}

// withdrawUnreachable cancels the offers for balance whose successor cannot reach the engine. Until their timeout,
// they would count towards the limit of handovers, and so keep streams from other members.
func withdrawUnreachable(v *state.View, unreachable map[string]map[uint64]bool) (out []state.Command) {
	for _, source := range v.Handovers() {
		h := v.Assignment(source).Handover
		from, _ := v.Member(h.From)
		if h.Step == state.HandoverOffer && from.TakesStreams() && unreachable[h.To][source] {
			out = append(out, advanceHandover(v, source, state.HandoverCancel))
		}
	}
	return out
}

// holdAfterCancel holds whichever side has failed in an overdue handover: the successor or the source.
func (c *Control) holdAfterCancel(now time.Time, source uint64, h state.Handover, rights map[string]roster.Rights) {
	until := now.Add(cancelledHold)
	if rights[h.From].States.Any(roster.Backlogged) { // its load explains the failure, and relief cannot wait
		until = now.Add(changeWindow)
	}
	switch {
	case !rights[h.To].Alive(): // the roster already gives it nothing
	case h.Step == state.HandoverOffer: // it has not subscribed
		c.roster.Hold(h.To, until)
	default:
		c.leader.pacing.holdSource(source, until)
	}
}
