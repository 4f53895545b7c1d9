package plan

import (
	"cmp"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// newSourceLoad is the factor by which a new source may take a member beyond its share, to keep a stripe
// together. A failover gets no such slack, because the remaining members may be nearly full.
const newSourceLoad = 1.25

// candidates returns the members that may ingest sources.
func (p *planner) candidates() (out []shard.Member) {
	for _, m := range p.View.Members {
		if r := p.Rights[m.Name]; r.Streams > roster.Loses {
			out = append(out, shard.Member{Name: m.Name, Weight: weightOf(shard.Member{Weight: m.Weight}) * r.Share})
		}
	}
	return out
}

// assignments assigns every source that has no ingest node, or whose node is no candidate.
// balance.place chooses the node.
//
// Other sources move only for balance. A source whose engines connect to its ingest node stays there, even on a
// dead node, while that node is a member.
func (p *planner) assignments() []state.Command {
	candidates := p.candidates()
	if len(candidates) == 0 {
		return nil
	}
	stay := p.assignedStay()
	if unassigned := p.View.Unassigned(); stay && len(unassigned) > 0 {
		return p.placeNew(candidates, unassigned)
	}
	if stay && !p.rebalances() {
		return nil
	}
	b := p.newBalance(candidates, p.Streams.measured())
	if stay && p.balanced(&b) {
		return nil
	}
	awaitsSnapshots := p.awaitsSnapshots()
	var unplaced []stream
	movable := map[string][]stream{}
	for _, src := range p.View.Catalog.Sources() {
		s := p.stream(&b, src.ID)
		a := p.View.Assignment(s.id)
		assigned := a.Node != ""
		switch {
		case assigned && catalog.Binds(src.Endpoint) && p.isMember(a.Node):
			b.add(s, a.Node, 1)
		case a.Handover.ID != 0 && p.alive(a.Node):
			b.add(s, a.Handover.To, 1)
		case p.Rights[a.Node].Streams > roster.Loses:
			b.add(s, a.Node, 1)
			canMove := p.Streams.movable(src) && p.Rights[a.Node].Unready == 0
			if canMove && p.rebalances() && !awaitsSnapshots {
				movable[a.Node] = append(movable[a.Node], s)
			}
		case awaitsSnapshots && (p.alive(a.Node) || p.is(a.Node, roster.Draining)): // see AwaitsSnapshots
		default:
			unplaced = append(unplaced, s)
		}
	}
	if len(unplaced) == 0 && p.rebalances() {
		return p.rebalance(&b, movable)
	}
	return p.placeAll(&b, unplaced)
}

// placeNew assigns sources that have no ingest node, while all others stay. It reads the members' totals, so a
// registration costs the same in any fleet.
func (p *planner) placeNew(candidates []shard.Member, ids []uint64) []state.Command {
	totals := p.Streams.totalsByMember(p.View)
	var all RateTotal
	for _, t := range totals {
		all = all.Plus(t)
	}
	b := p.newBalance(candidates, all)
	for _, m := range candidates {
		w := p.View.Workload(m.Name)
		for stripe, sources := range w.ByStripe {
			b.add(stream{stripe: shard.Stripe(stripe)}, m.Name, float64(sources))
		}
		b.load[m.Name] = b.scale.loadOf(totals[m.Name], w.Sources)
	}
	for _, id := range p.View.Handovers() {
		if a := p.View.Assignment(id); a.Handover.Offered() && p.alive(a.Node) {
			s := p.stream(&b, id)
			b.add(s, a.Node, -1)
			b.add(s, a.Handover.To, 1)
		}
	}
	unplaced := make([]stream, len(ids))
	for i, id := range ids {
		unplaced[i] = p.stream(&b, id)
	}
	return p.placeAll(&b, unplaced)
}

func (p *planner) stream(b *balance, source uint64) stream {
	return stream{source, p.View.SourceStripe(source), b.scale.load(source)}
}

// placeAll chooses the ingest nodes of sources that have none, or must leave theirs.
func (p *planner) placeAll(b *balance, unplaced []stream) (out []state.Command) {
	// The largest go first, so that small ones even out the result.
	slices.SortStableFunc(unplaced, func(x, y stream) int { return cmp.Compare(y.load, x.load) })
	handovers := 0
	for _, s := range unplaced {
		if p.handoversLimit(p.View.Assignment(s.id).Node) {
			handovers++
			if handovers > *p.FreeHandovers {
				continue
			}
		}
		rights, slack := p.Rights, 1.0
		if p.View.Assignment(s.id).Node == "" {
			rights, slack = nil, newSourceLoad // a new source has nothing to continue
		}
		to := b.place(s, rights, slack)
		from, size := p.View.Assignment(s.id).Node, p.memory.stream(s.stripe)
		if !p.memory.fits(to, size, streamUtilization) && p.canWaitForHeadroom(from) {
			continue
		}
		p.memory.move(size, from, to)
		b.add(s, to, 1)
		out = append(out, state.Command{Assign: &state.Assign{Source: s.id, Node: to}})
	}
	return out
}

// handoversLimit reports whether Input.FreeHandovers applies to a member's streams. A slow member's may fail over
// instead. Where memory is scarce, those that wait must still reserve their headroom.
func (p *planner) handoversLimit(name string) bool {
	return p.FreeHandovers != nil && p.memory.headroom == nil && p.alive(name) && !p.Rights[name].Evacuated()
}

// canWaitForHeadroom reports whether a stream should stay on a member rather than make its target drop blocks. That is so
// if the member keeps running, or if it stops with last replicas, as when the whole cluster is shut down.
func (p *planner) canWaitForHeadroom(name string) bool {
	return p.alive(name) && (!p.stopping(name) || slices.ContainsFunc(p.units, p.onlyOnStopping))
}

func (p *planner) isMember(name string) bool {
	_, ok := p.View.Member(name)
	return ok
}

// assignedStay reports whether every assigned source stays where it is for now, as in most plans. It does not pass over the sources.
func (p *planner) assignedStay() bool {
	placed := 0
	for _, m := range p.View.Members {
		mustWait := p.handoversLimit(m.Name) && *p.FreeHandovers <= 0
		if w := p.View.Workload(m.Name); p.Rights[m.Name].Streams > roster.Loses || mustWait {
			placed += w.Sources
		} else {
			placed += w.Pushed
		}
	}
	return placed == p.View.NumAssignments()
}

// balanced reports that no source would move for balance. It reads only the assignments, which is far cheaper than
// listing the sources of a new view.
func (p *planner) balanced(b *balance) bool {
	loads := make([]float64, len(b.candidates))
	for id, a := range p.View.AllAssignments() {
		i := slices.IndexFunc(b.candidates, func(r shard.Member) bool { return r.Name == a.Node })
		if i < 0 || a.Handover.ID != 0 {
			return false
		}
		loads[i] += b.scale.load(id)
	}
	for i, r := range b.candidates {
		if p.tight(r) || math.Abs(loads[i]-b.share[r.Name]) > p.Streams.tolerance()*b.share[r.Name] {
			return false
		}
	}
	return true
}
