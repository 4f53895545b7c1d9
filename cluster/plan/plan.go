// Package plan decides what the leader proposes next: which node ingests each source, which replicas move, and
// which members are removed. ARCHITECTURE.md defines the terms.
//
// The leader calls Next with the current view and the members' rights, and proposes the commands that it
// returns. Next aborts jobs that cannot finish, excuses dead nodes from jobs, assigns sources, begins jobs that
// move replicas, and removes members that have finished leaving. The state machine validates every command again.
//
// The package is pure: it has no I/O, locks or state between calls. It plans one step at a time, and does not
// repeat work that the view shows in progress. It may therefore be called after every change, and by a new
// leader that does not know the old leader's plan.
package plan

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// Health is the leader's assessment of a member's liveness.
type Health uint8

// The values of Health.
const (
	Alive Health = iota
	Dead         // dead according to gossip, or stuck; its sources fail over immediately
	Gone         // dead for longer than the grace period; its replicas are rebuilt on other nodes
)

// Input is everything that a plan depends on.
type Input struct {
	View *state.View
	// Rights says what work each member may have. If it is nil, it is derived from View, Health, Unready,
	// Streams.Capacity and Streams.Unsuitable, which are otherwise ignored.
	Rights map[string]roster.Rights
	Health map[string]Health // members that are missing count as Dead
	// Unready ranks how far each member is from being able to continue a stream; 0 or missing = ready.
	// A source that already has an assignment moves to a member with the lowest value.
	Unready map[string]int
	// Weights is the measured weight of each partition; nil = all the same.
	Weights []float64
	// Loads is the measured load of each stripe, from which hot partitions are striped; nil
	// leaves stripes where they are.
	Loads *Loads
	// MaxMoves bounds the replica moves in progress; 0 = DefaultMaxMoves. A cluster without sources has
	// nothing to resync, so its bound is at least emptyMoves.
	MaxMoves int
	// Hold postpones moves that only improve the balance. The caller sets it while members are joining,
	// because each join would change the targets. Missing replicas are still created.
	Hold bool
	// MaxRebalanced bounds the sources that one plan reassigns for balance; 0 = none. The caller must pace
	// them, because a reassignment continues after its entry is applied.
	MaxRebalanced int
	// FreeHandovers is how many handovers the caller could begin; nil = any number. The plan may omit further
	// moves from live members.
	FreeHandovers *int
	// Streams is the measured event load.
	Streams Streams
	// Headroom is the members' measured memory; nil = no limits.
	Headroom *Headroom
}

// DefaultMaxMoves is the default number of concurrent replica moves. It is enough to keep all ingest nodes busy,
// and small enough that a job finishes in seconds and an abort wastes little work.
const DefaultMaxMoves = 32

// emptyMoves bounds the moves of a plan for a cluster without sources, and thus the size of a Raft entry.
const emptyMoves = 1024

// Next returns the commands to propose now, in order. It returns none if nothing needs to change or the next
// step must wait for the current one. The caller must set the commands' IDs.
func Next(in Input) []state.Command {
	if in.View == nil || in.View.Cluster.ClusterID == "" {
		return nil
	}
	if in.MaxMoves == 0 {
		in.MaxMoves = DefaultMaxMoves
	}
	if in.View.Catalog.NumSources() == 0 {
		in.MaxMoves = max(in.MaxMoves, emptyMoves)
	}
	p := newPlanner(in)
	out := append(p.aborts(), p.excuses()...)
	out = append(out, p.assignments()...)
	// Streams move before replicas are balanced, because stripes follow their ingest nodes.
	p.Hold = p.Hold || p.Streams.Balancing || p.Streams.Relieving
	out = append(out, p.moves()...)
	return append(out, p.removals()...)
}

// planner holds the working state of one call. It is not shared between goroutines.
type planner struct {
	Input
	noDrops bool   // no replica may be dropped; set by moves, see mayReturnWithBoundSources
	units   []unit // the placement units of Input.View
	memory  tally
}

func newPlanner(in Input) *planner {
	if in.Rights == nil {
		in.Rights = in.deriveRights()
	}
	p := &planner{Input: in}
	if in.Headroom.Binds(in.View) {
		p.memory = newTally(in.View, in.Headroom)
	}
	// A hot partition may fit on no member as a whole. Input.Loads may be too old to show that.
	scarce := p.memory.headroom != nil && in.Headroom.scarce()
	for part := range uint32(len(in.View.Owners)) {
		if scarce && in.Headroom.held.hot(in.View, part) && !p.hot(part) {
			p.Loads = in.Headroom.held
		}
	}
	p.units = unitsOf(in.View, func(part uint32) bool { return in.View.Striped(part) || scarce && p.hot(part) })
	return p
}

func (in *Input) deriveRights() map[string]roster.Rights {
	out := make(map[string]roster.Rights, len(in.View.Members))
	for _, m := range in.View.Members {
		var states roster.States
		switch h, known := in.Health[m.Name]; {
		case h == Gone:
			states = roster.Gone
		case h == Dead || !known:
			states = roster.Dead
		case in.Streams.Unsuitable[m.Name]:
			states = roster.Held
		}
		r := roster.RightsOf(m, states)
		r.Share, r.Unready = r.Share*cmp.Or(in.Streams.Capacity[m.Name], 1), in.Unready[m.Name]
		out[m.Name] = r
	}
	return out
}

func (p *planner) alive(name string) bool { return p.Rights[name].Alive() }

func (p *planner) is(name string, s roster.States) bool { return p.Rights[name].States.Any(s) }

func (p *planner) getsReplicas(name string) bool { return p.Rights[name].Replicas == roster.Gets }

// removals removes leaving members that own no partition and ingest no movable source. Sources whose engines
// connect to such a member are reassigned after its removal.
func (p *planner) removals() (out []state.Command) {
	for _, m := range p.View.Members {
		if !p.is(m.Name, roster.Leaving) || p.owns(m.Name) || p.ingestsMovableSource(m.Name) {
			continue
		}
		out = append(out, state.Command{Remove: &m.Name, Boots: []uint64{m.Boot}})
	}
	return out
}

func (p *planner) owns(name string) bool {
	for _, owners := range p.View.Owners {
		if slices.ContainsFunc(owners, func(o state.Owner) bool { return o.Name == name }) {
			return true
		}
	}
	return false
}

// ingestsMovableSource reports whether a member ingests a source that another node could take over.
func (p *planner) ingestsMovableSource(name string) bool {
	return p.View.Workload(name).Movable() > 0
}
