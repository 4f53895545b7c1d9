package control

import (
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// maxHandovers bounds concurrent handovers, because each pauses its stream for a moment.
	maxHandovers = 32
	// handoverBlocks bounds their blocks, so that none times out in the successor's queue.
	handoverBlocks = 2_000_000
	// handoverTimeout is how long a handover may take before it is cancelled or becomes a failover.
	handoverTimeout = 10 * time.Second
	// cancelledHold is how long no stream is rebalanced after a handover was cancelled.
	cancelledHold = time.Minute
)

// handoverLimit returns how many handovers may run at once. loads may be nil.
func handoverLimit(v *state.View, loads *plan.Loads) int {
	if loads == nil {
		return maxHandovers
	}
	each := loads.Total() / float64(max(1, len(v.Assignments)))
	return int(min(max(2, handoverBlocks/max(1, each)), maxHandovers))
}

// offerInstead replaces the planned assignments of sources whose ingest node is alive with
// offers. Those beyond the limit are dropped and planned again later.
func offerInstead(v *state.View, health map[string]plan.Health, limit int, cmds []state.Command) (out []state.Command) {
	if !v.Supports(state.Protocol8) {
		return cmds
	}
	available := limit - len(v.Handovers())
	for _, cmd := range cmds {
		if cmd.Assign != nil {
			if a, ok := v.Assignments[cmd.Assign.Source]; ok && isAlive(health, a.Node) {
				if available--; available < 0 {
					continue
				}
				cmd = state.Command{Handover: &state.AdvanceHandover{
					Source: cmd.Assign.Source, Tenure: a.Tenure, Step: state.HandoverOffer, To: cmd.Assign.Node,
				}}
			}
		}
		out = append(out, cmd)
	}
	return out
}

func isAlive(health map[string]plan.Health, name string) bool {
	h, known := health[name]
	return known && h == plan.Alive
}

// handoverClock records when this leader first saw each handover, by ID.
type handoverClock map[uint64]time.Time

// overdue returns the commands that end handovers which cannot complete. The planner fails
// over those whose ingest node is dead.
func (clock *handoverClock) overdue(now time.Time, v *state.View, health map[string]plan.Health) (out []state.Command) {
	seen, ending := handoverClock{}, map[uint64]state.HandoverStep{}
	for _, source := range v.Handovers() {
		a := v.Assignments[source]
		h := a.Handover
		if !isAlive(health, a.Node) {
			continue
		}
		since, known := (*clock)[h.ID]
		if !known {
			since = now
		}
		seen[h.ID] = since
		from, _ := v.Member(h.From)
		late := now.Sub(since) >= handoverTimeout
		switch {
		case !isAlive(health, h.To), late && h.Offered() && from.TakesStreams(): // balance is not worth a failover
			ending[source] = state.HandoverCancel
		case late:
			ending[source] = state.HandoverForce
		}
	}
	*clock = seen
	for _, source := range slices.Sorted(maps.Keys(ending)) {
		a := v.Assignments[source]
		out = append(out, state.Command{Handover: &state.AdvanceHandover{Source: source, Tenure: a.Tenure, ID: a.Handover.ID, Step: ending[source]}})
	}
	return out
}

// streamsToHandOver counts the sources that a member ingests and that could move, and those
// whose successor still depends on its replicas.
func streamsToHandOver(v *state.View, name string) (n int) {
	for _, s := range v.Catalog.Sources() {
		if a := v.Assignments[s.ID]; a.Node == name && !catalog.Binds(s.Endpoint) || a.Handover.From == name {
			n++
		}
	}
	return n
}
