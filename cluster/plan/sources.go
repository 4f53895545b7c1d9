package plan

import (
	"cmp"
	"math"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// sourceLoad is how far above its share a member's number of sources may be.
const sourceLoad = 1.25

// readers are the members that may read sources: those that stay and are alive.
func (p *planner) readers() (out []shard.Member) {
	for _, m := range p.View.Members {
		if m.TakesStreams() && p.health(m.Name) == Alive {
			out = append(out, shard.Member{Name: m.Name, Zone: m.Zone, Weight: m.Weight})
		}
	}
	return out
}

// assignments gives every source that nobody alive reads to a member: one that reads its
// stripe and is not above its share, or else the least loaded. A source that is read stays
// where it is, unless its reader has far more than its share, the engine can replay
// what was missed (without that a takeover may cost the slot's content) and nothing
// else is going on. A source whose engines connect to its reader stays with it, dead
// or not, as long as that is a member.
func (p *planner) assignments() (out []state.Command) {
	readers := p.readers()
	b := p.newBalance(readers)
	if len(readers) == 0 || p.allPlaced(&b) {
		return nil
	}
	var homeless, movable []catalog.Source
	for _, s := range p.View.Catalog.Sources() {
		a, assigned := p.View.Assignments[s.ID]
		m, member := p.View.Member(a.Node)
		switch {
		case assigned && member && catalog.Binds(s.Endpoint):
			b.add(s, a.Node, 1)
		case a.Handover.ID != 0 && p.health(a.Node) == Alive:
			b.add(s, a.Handover.To, 1)
		case assigned && member && m.TakesStreams() && p.health(a.Node) == Alive:
			b.add(s, a.Node, 1)
			if p.MaxRebalanced > 0 && s.ReplayEndpoint != "" && !a.Rerouted {
				movable = append(movable, s)
			}
		default:
			homeless = append(homeless, s)
		}
	}
	give := func(s catalog.Source, to string) {
		b.add(s, to, 1)
		out = append(out, state.Command{Assign: &state.Assign{Source: s.ID, Node: to}})
	}
	for _, s := range homeless {
		unready := p.Unready
		if _, moves := p.View.Assignments[s.ID]; !moves {
			unready = nil // a new source has nothing to continue, and may never be rebalanced
		}
		give(s, b.place(s.ID, unready))
	}
	if len(homeless) > 0 || len(p.View.Jobs) > 0 || p.Hold {
		return out
	}
	// In order of stripes, so that the sources of a stripe move together.
	slices.SortStableFunc(movable, func(x, y catalog.Source) int { return cmp.Compare(b.stripe(x.ID), b.stripe(y.ID)) })
	for _, s := range movable {
		from := p.View.Assignments[s.ID].Node
		if len(out) < p.MaxRebalanced && b.load[from] > b.limit(from) {
			if to := b.place(s.ID, nil); p.Unready[to] == 0 && b.load[to] < b.limit(to) {
				b.add(s, from, -1)
				give(s, to)
			}
		}
	}
	return out
}

// allPlaced reports that assignments has nothing to do, as in most plans. It reads only the
// assignments, which is far cheaper than listing the sources of a new view.
func (p *planner) allPlaced(b *balance) bool {
	if len(p.View.Assignments) != b.sources {
		return false
	}
	loads := make([]float64, len(b.readers))
	for _, a := range p.View.Assignments {
		i := slices.IndexFunc(b.readers, func(r shard.Member) bool { return r.Name == a.Node })
		if i < 0 || a.Handover.ID != 0 {
			return false
		}
		loads[i]++
	}
	for i, r := range b.readers {
		if p.MaxRebalanced > 0 && loads[i] > b.limit(r.Name) {
			return false
		}
	}
	return true
}

// balance is the bounded load of sources over readers.
type balance struct {
	readers  []shard.Member
	sources  int
	weights  float64
	load     map[string]float64
	stripe   func(source uint64) shard.Stripe
	byStripe [shard.Stripes]map[string]float64 // load
}

func (b *balance) add(s catalog.Source, node string, n float64) {
	stripe := b.stripe(s.ID)
	if b.byStripe[stripe] == nil {
		b.byStripe[stripe] = map[string]float64{}
	}
	b.load[node] += n
	b.byStripe[stripe][node] += n
}

func (p *planner) newBalance(readers []shard.Member) balance {
	b := balance{readers: readers, sources: p.View.Catalog.NumSources(), load: map[string]float64{}, stripe: p.View.SourceStripe}
	for _, r := range readers {
		b.weights += weightOf(r)
	}
	return b
}

// limit is how many sources a reader may have.
func (b *balance) limit(name string) float64 {
	i := slices.IndexFunc(b.readers, func(r shard.Member) bool { return r.Name == name })
	return math.Ceil(float64(b.sources) * weightOf(b.readers[i]) / b.weights * sourceLoad)
}

// place returns the reader for a source. Sources of a stripe share a reader, so that this node
// can be an owner of the stripe and their frames cross the network once less.
func (b *balance) place(id uint64, unready map[string]int) string {
	rank := func(r shard.Member) []float64 { // the lowest wins
		over := max(0, b.load[r.Name]+1-b.limit(r.Name))
		return []float64{float64(unready[r.Name]), over, -b.byStripe[b.stripe(id)][r.Name], (b.load[r.Name] + 0.5) / weightOf(r), -score(r, id)}
	}
	return slices.MinFunc(b.readers, func(x, y shard.Member) int { return slices.Compare(rank(x), rank(y)) }).Name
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
