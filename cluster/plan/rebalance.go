package plan

import (
	"cmp"
	"slices"
	"sort"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// Rebalancing begins when a member's event load is looseTolerance from its share, and ends within
	// tightTolerance. The gap keeps noise from moving streams.
	looseTolerance, tightTolerance = 0.12, 0.04
	// minGain is the part of a source's load by which its move must lower the higher of the two members' loads.
	// Every move therefore makes the cluster more even, and rebalancing ends.
	minGain = 0.25
)

// Streams is what the leader has measured of the event streams. The zero value balances by count.
type Streams struct {
	// Rates has the event bytes per second by source. A missing source counts as an average one.
	Rates map[uint64]float64
	// Totals sums Rates by ingest node, as of the latest measurement. If it is nil, a plan that places new sources
	// passes over all others.
	Totals map[string]RateTotal
	// Movable says whether a source can be handed over now. A missing source moves only if it has a replay endpoint.
	Movable map[uint64]bool
	// Unreachable has, by member, the sources whose engines it cannot connect to.
	Unreachable map[string]map[uint64]bool
	// Capacity lowers the share of the members that could not carry it; missing = 1.
	Capacity map[string]float64
	// Unsuitable has the members that get no source for the sake of balance.
	Unsuitable map[string]bool
	// Balancing is set from the first move for balance until a plan has none.
	Balancing bool
	// Behind is set while some member has paused streams. Sources then move without waiting for replicas.
	Behind bool
	// Relieving is set while such a member is recovering, and until a new member has its streams. New replicas
	// would add to the load of a member that may be full, so they wait.
	Relieving bool
}

func (s *Streams) movable(src catalog.Source) bool {
	if movable, known := s.Movable[src.ID]; known {
		return movable
	}
	return src.ReplayEndpoint != ""
}

func (s *Streams) tolerance() float64 {
	if s.Balancing || s.Behind {
		return tightTolerance
	}
	return looseTolerance
}

// rebalances reports whether this plan may move sources for balance.
func (p *planner) rebalances() bool {
	return p.MaxRebalanced > 0 && (p.Streams.Behind || len(p.View.Jobs) == 0 && !p.Hold)
}

func (p *planner) getsStreams(name string) bool {
	return p.Rights[name].Streams == roster.Gets && p.Rights[name].Unready == 0
}

// rebalance moves sources from the fullest members to the emptiest. movable lists them by ingest node.
func (p *planner) rebalance(b *balance, movable map[string][]stream) (out []state.Command) {
	if out = p.vacateStreams(b.candidates, movable); len(out) > 0 {
		return out
	}
	donors := donors{movable: movable, sorted: map[string]*donor{}}
	for len(out) < p.MaxRebalanced {
		s, from, to := p.nextMove(b, donors)
		if from == "" {
			break
		}
		b.add(s, from, -1)
		b.add(s, to, 1)
		p.memory.move(p.memory.stream(s.stripe), from, to)
		out = append(out, state.Command{Assign: &state.Assign{Source: s.id, Node: to}})
		p.Streams.Balancing = true
	}
	return out
}

// nextMove takes the next source to move from its donor. from is "" if there is none.
func (p *planner) nextMove(b *balance, donors donors) (s stream, from, to string) {
	members := slices.SortedStableFunc(slices.Values(b.candidates), func(x, y shard.Member) int {
		return cmp.Compare(b.fullness(x.Name), b.fullness(y.Name))
	})
	tolerance := p.Streams.tolerance()
	// The emptiest member may be unable to take any source. That must not keep them from the next one.
	for i, target := range members {
		to = target.Name
		if b.fullness(to) >= 1 {
			break
		}
		if !p.getsStreams(to) || !p.hasHeadroomForStream(to) {
			continue
		}
		for _, m := range slices.Backward(members[i+1:]) {
			if b.fullness(m.Name) <= 1+tolerance && b.fullness(to) >= 1-tolerance {
				break
			}
			if s, ok := b.choose(donors.of(m.Name), m.Name, to); ok {
				return s, m.Name, to
			}
		}
	}
	return stream{}, "", ""
}

// hasHeadroomForStream reports whether a member has the memory to take an average source for balance.
func (p *planner) hasHeadroomForStream(name string) bool {
	return p.memory.fits(name, p.memory.meanStream(p.View.Catalog.NumSources()), balanceUtilization)
}

// donor has a member's movable sources by stripe, the largest first.
type donor [shard.Stripes][]stream

// donors sorts a member's movable sources on first use, so that no move passes over them.
type donors struct {
	movable map[string][]stream
	sorted  map[string]*donor
}

func (d donors) of(member string) *donor {
	if d.sorted[member] == nil {
		byStripe := new(donor)
		for _, s := range d.movable[member] {
			byStripe[s.stripe] = append(byStripe[s.stripe], s)
		}
		for _, sources := range byStripe {
			slices.SortStableFunc(sources, func(x, y stream) int { return cmp.Compare(y.load, x.load) })
		}
		d.sorted[member] = byStripe
	}
	return d.sorted[member]
}

// choose takes the best source to move from a donor, unless no move would help. It prefers one that fits
// into the target's share, and then keeps each stripe's sources together and with an owner of the stripe.
func (b *balance) choose(d *donor, from, to string) (best stream, ok bool) {
	var bestRank []float64 // the lowest wins
	bestIndex := 0
	for stripe := range shard.AllStripes.All() {
		i := b.bestOfStripe(d[stripe], from, to)
		if i < 0 || !b.memory.fits(to, b.memory.stream(stripe), balanceUtilization) {
			continue
		}
		s := d[stripe][i]
		at := b.byStripe[stripe]
		rank := []float64{
			max(b.fullnessWith(to, s), 1+tightTolerance),
			b.owns(from, stripe) - b.owns(to, stripe),
			-at[to],
			b.stripeSources[stripe] - at[from],
			-s.load,
			float64(s.id),
		}
		if bestRank == nil || slices.Compare(rank, bestRank) < 0 {
			best = s
			bestRank = rank
			bestIndex = i
		}
	}
	if bestRank == nil {
		return stream{}, false
	}
	d[best.stripe] = slices.Delete(d[best.stripe], bestIndex, bestIndex+1)
	return best, true
}

// bestOfStripe returns the index of the largest source that fits into the target's share, or else of the smallest.
// It returns -1 if no move would help. sources are sorted, the largest first.
func (b *balance) bestOfStripe(sources []stream, from, to string) int {
	reachable := func(s stream) bool { return !b.unreachable[to][s.id] }
	for len(sources) > 0 && !reachable(sources[len(sources)-1]) {
		sources = sources[:len(sources)-1]
	}
	if len(sources) == 0 || !b.evensOut(sources[len(sources)-1], from, to) {
		return -1
	}
	limit := max(b.fullnessWith(to, sources[len(sources)-1]), 1+tightTolerance)
	first := sort.Search(len(sources), func(i int) bool {
		return b.fullnessWith(to, sources[i]) <= limit && b.evensOut(sources[i], from, to)
	})
	return first + slices.IndexFunc(sources[first:], reachable)
}

func (b *balance) fullnessWith(name string, s stream) float64 {
	return (b.load[name] + s.load) / b.share[name]
}

// evensOut reports whether moving a source would lower the higher of two members' loads by minGain.
func (b *balance) evensOut(s stream, from, to string) bool {
	return b.fullnessWith(to, s) <= (b.load[from]-minGain*s.load)/b.share[from]
}
