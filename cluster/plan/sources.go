package plan

import (
	"cmp"
	"math"
	"slices"

	"github.com/zeebo/xxh3"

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
func (p *planner) assignments() (out []state.Command) {
	candidates := p.candidates()
	placed := p.allPlaced()
	if len(candidates) == 0 || placed && !p.rebalances() {
		return nil
	}
	b := p.newBalance(candidates)
	if placed && p.balanced(&b) {
		return nil
	}
	awaitsSnapshots := p.awaitsSnapshots()
	var unplaced []stream
	movable := map[string][]stream{}
	for _, src := range p.View.Catalog.Sources() {
		s := stream{src.ID, p.View.SourceStripe(src.ID), b.weigh(src.ID)}
		a, assigned := p.View.Assignments[s.id]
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
		case awaitsSnapshots && (p.alive(a.Node) || p.is(a.Node, roster.Draining)): // see stopped.go
		default:
			unplaced = append(unplaced, s)
		}
	}
	if len(unplaced) == 0 && p.rebalances() {
		return p.rebalance(&b, movable)
	}
	// The largest go first, so that small ones even out the result.
	slices.SortStableFunc(unplaced, func(x, y stream) int { return cmp.Compare(y.load, x.load) })
	handovers := 0
	for _, s := range unplaced {
		if p.handoversLimit(p.View.Assignments[s.id].Node) {
			handovers++
			if handovers > *p.FreeHandovers {
				continue
			}
		}
		rights, slack := p.Rights, 1.0
		if _, moves := p.View.Assignments[s.id]; !moves {
			rights, slack = nil, newSourceLoad // a new source has nothing to continue
		}
		to := b.place(s, rights, slack)
		from, size := p.View.Assignments[s.id].Node, p.memory.stream(s.stripe)
		if !p.memory.fits(to, size, streamFill) && p.canWaitForRoom(from) {
			continue
		}
		p.memory.move(size, from, to)
		b.add(s, to, 1)
		out = append(out, state.Command{Assign: &state.Assign{Source: s.id, Node: to}})
	}
	return out
}

// handoversLimit reports whether Input.FreeHandovers applies to a member's streams. A slow member's may fail over
// instead. Where memory is scarce, those that wait must still reserve their room.
func (p *planner) handoversLimit(name string) bool {
	return p.FreeHandovers != nil && p.memory.room == nil && p.alive(name) && !p.Rights[name].Evacuated()
}

// canWaitForRoom reports whether a stream should stay on a member rather than make its target drop blocks. That is so
// if the member keeps running, or if it stops with last replicas, as when the whole cluster is shut down.
func (p *planner) canWaitForRoom(name string) bool {
	return p.alive(name) && (!p.stopping(name) || slices.ContainsFunc(p.units, p.onlyOnStopping))
}

func (p *planner) isMember(name string) bool {
	_, ok := p.View.Member(name)
	return ok
}

// allPlaced reports whether every source stays where it is for now, as in most plans. It does not pass over the sources.
func (p *planner) allPlaced() bool {
	placed := 0
	for _, m := range p.View.Members {
		mustWait := p.handoversLimit(m.Name) && *p.FreeHandovers <= 0
		if w := p.View.Workload(m.Name); p.Rights[m.Name].Streams > roster.Loses || mustWait {
			placed += w.Sources
		} else {
			placed += w.Pushed
		}
	}
	return placed == p.View.Catalog.NumSources()
}

// balanced reports that no source would move for balance. It reads only the assignments, which is far cheaper than
// listing the sources of a new view.
func (p *planner) balanced(b *balance) bool {
	loads := make([]float64, len(b.candidates))
	for id, a := range p.View.Assignments {
		i := slices.IndexFunc(b.candidates, func(r shard.Member) bool { return r.Name == a.Node })
		if i < 0 || a.Handover.ID != 0 {
			return false
		}
		loads[i] += b.weigh(id)
	}
	for i, r := range b.candidates {
		if p.tight(r) || math.Abs(loads[i]-b.share[r.Name]) > p.Streams.tolerance()*b.share[r.Name] {
			return false
		}
	}
	return true
}

// stream is a source with its load, which is 1 for an average source.
type stream struct {
	id     uint64
	stripe shard.Stripe
	load   float64
}

// balance sums the event load per candidate during one plan.
type balance struct {
	candidates    []shard.Member // members that may receive sources
	sources       int            // number of sources in the cluster
	memory        tally
	unreachable   map[string]map[uint64]bool // see Streams
	weigh         func(source uint64) float64
	load, share   map[string]float64                // by node
	owned         map[string]shard.StripeSet        // by node: its stripes of the heaviest partition, if that is striped
	byStripe      [shard.Stripes]map[string]float64 // number of sources, by stripe and node
	stripeSources [shard.Stripes]float64            // the same, summed over the nodes
}

func (b *balance) add(s stream, node string, n float64) {
	if b.byStripe[s.stripe] == nil {
		b.byStripe[s.stripe] = map[string]float64{}
	}
	b.load[node] += n * s.load
	b.byStripe[s.stripe][node] += n
	b.stripeSources[s.stripe] += n
}

func (p *planner) newBalance(candidates []shard.Member) balance {
	b := balance{
		candidates: candidates, memory: p.memory, sources: p.View.Catalog.NumSources(), unreachable: p.Streams.Unreachable,
		load: map[string]float64{}, share: map[string]float64{}, owned: map[string]shard.StripeSet{},
	}
	b.weigh = p.Streams.weigher(b.sources, len(candidates))
	total := 0.0
	for _, r := range candidates {
		b.share[r.Name] = weightOf(r)
		total += b.share[r.Name]
	}
	for _, r := range candidates {
		b.share[r.Name] = float64(b.sources) * b.share[r.Name] / total
	}
	if p.Loads == nil {
		return b
	}
	if heaviest := uint32(slices.Index(p.Loads.partitions, slices.Max(p.Loads.partitions))); p.View.Striped(heaviest) {
		for _, r := range candidates {
			b.owned[r.Name] = p.View.Owned(heaviest, r.Name)
		}
	}
	return b
}

// fullness returns a candidate's load over its share.
func (b *balance) fullness(name string) float64 { return b.load[name] / b.share[name] }

// owns returns 1 if a candidate owns a stripe, and otherwise 0.
func (b *balance) owns(name string, s shard.Stripe) float64 {
	return float64((b.owned[name] & s.Set()).Len())
}

// reachRisk ranks how likely a candidate is to fail to connect to a source's engine; 0 = no failure is known.
func (b *balance) reachRisk(name string, source uint64) float64 {
	switch unreachable := b.unreachable[name]; {
	case unreachable[source]:
		return 2
	case 2*len(unreachable) > b.sources: // it may not have tried this engine yet
		return 1
	}
	return 0
}

// place chooses the ingest node for a source. It prefers, in order: a node that reaches the engine,
// the lowest Rights.Unready, room in memory, the least excess
// over slack times the share, the most sources of the same stripe, an owner of that stripe, the lowest load, and
// the highest rendezvous score. An ingest node that also owns the stripe saves a network hop.
func (b *balance) place(s stream, rights map[string]roster.Rights, slack float64) string {
	rank := func(r shard.Member) []float64 { // the lowest wins
		load, share := b.load[r.Name], b.share[r.Name]
		over := max(0, load+s.load-math.Ceil(slack*share))
		overfull := b.memory.excess(r.Name, b.memory.stream(s.stripe), balanceFill)
		return []float64{
			b.reachRisk(r.Name, s.id),
			float64(rights[r.Name].Unready),
			overfull,
			over,
			-b.byStripe[s.stripe][r.Name],
			-b.owns(r.Name, s.stripe),
			(load + 0.5) / share,
			-score(r, s.id),
		}
	}
	return slices.MinFunc(b.candidates, func(x, y shard.Member) int { return slices.Compare(rank(x), rank(y)) }).Name
}

// score is the weighted rendezvous score of a member for a source.
func score(m shard.Member, source uint64) float64 {
	u := (float64(xxh3.HashStringSeed(m.Name, source)>>11) + 0.5) / (1 << 53)
	return -weightOf(m) / math.Log(u)
}

func weightOf(m shard.Member) float64 {
	if m.Weight <= 0 {
		return 1
	}
	return m.Weight
}
