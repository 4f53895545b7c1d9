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

// sourceLoad is the factor by which a member's number of sources may exceed its share.
const sourceLoad = 1.25

// candidates returns the members that may ingest sources: alive, active and not draining.
func (p *planner) candidates() (out []shard.Member) {
	for _, m := range p.View.Members {
		if m.TakesStreams() && p.health(m.Name) == Alive {
			out = append(out, shard.Member{Name: m.Name, Zone: m.Zone, Weight: m.Weight})
		}
	}
	return out
}

// assignments assigns every source that has no ingest node, or whose node is dead, leaving or draining.
// balance.place chooses the node.
//
// Other sources move only for balance: if their node is above its limit, no other work is in progress, and the
// engine supports replay, without which a reassignment may lose the slot's blocks. A source whose engines
// connect to its ingest node stays there, even on a dead node, while that node is a member.
func (p *planner) assignments() (out []state.Command) {
	candidates := p.candidates()
	b := p.newBalance(candidates)
	if len(candidates) == 0 || p.allPlaced(&b) {
		return nil
	}
	var unplaced, movable []catalog.Source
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
			unplaced = append(unplaced, s)
		}
	}
	give := func(s catalog.Source, to string) {
		b.add(s, to, 1)
		out = append(out, state.Command{Assign: &state.Assign{Source: s.ID, Node: to}})
	}
	for _, s := range unplaced {
		unready := p.Unready
		if _, moves := p.View.Assignments[s.ID]; !moves {
			unready = nil // a new source has nothing to continue, and may never be rebalanced
		}
		give(s, b.place(s.ID, unready))
	}
	if len(unplaced) > 0 || len(p.View.Jobs) > 0 || p.Hold {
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
	loads := make([]float64, len(b.candidates))
	for _, a := range p.View.Assignments {
		i := slices.IndexFunc(b.candidates, func(r shard.Member) bool { return r.Name == a.Node })
		if i < 0 || a.Handover.ID != 0 {
			return false
		}
		loads[i]++
	}
	for i, r := range b.candidates {
		if p.MaxRebalanced > 0 && loads[i] > b.limit(r.Name) {
			return false
		}
	}
	return true
}

// balance counts the sources per candidate during one plan, to bound each candidate's load.
type balance struct {
	candidates []shard.Member                    // members that may receive sources
	sources    int                               // number of sources in the cluster
	weights    float64                           // sum of the candidates' weights
	load       map[string]float64                // number of sources, by node
	stripe     func(source uint64) shard.Stripe  // returns a source's stripe
	byStripe   [shard.Stripes]map[string]float64 // load, for each stripe separately
}

func (b *balance) add(s catalog.Source, node string, n float64) {
	stripe := b.stripe(s.ID)
	if b.byStripe[stripe] == nil {
		b.byStripe[stripe] = map[string]float64{}
	}
	b.load[node] += n
	b.byStripe[stripe][node] += n
}

func (p *planner) newBalance(candidates []shard.Member) balance {
	b := balance{candidates: candidates, sources: p.View.Catalog.NumSources(), load: map[string]float64{}, stripe: p.View.SourceStripe}
	for _, r := range candidates {
		b.weights += weightOf(r)
	}
	return b
}

// limit returns the maximum number of sources for a candidate.
func (b *balance) limit(name string) float64 {
	i := slices.IndexFunc(b.candidates, func(r shard.Member) bool { return r.Name == name })
	return math.Ceil(float64(b.sources) * weightOf(b.candidates[i]) / b.weights * sourceLoad)
}

// place chooses the ingest node for a source. It prefers, in order: the lowest unready value, the least excess
// over the limit, the most sources of the same stripe, the lowest load, and the highest rendezvous score.
// Keeping a stripe's sources together lets their ingest node also own the stripe, which saves a network hop.
func (b *balance) place(id uint64, unready map[string]int) string {
	rank := func(r shard.Member) []float64 { // the lowest wins
		over := max(0, b.load[r.Name]+1-b.limit(r.Name))
		return []float64{float64(unready[r.Name]), over, -b.byStripe[b.stripe(id)][r.Name], (b.load[r.Name] + 0.5) / weightOf(r), -score(r, id)}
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
