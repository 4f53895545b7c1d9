package plan

import (
	"cmp"
	"slices"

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
	// idleRate is an event rate per member, in bytes per second, that is shared equally by all sources. A quiet
	// cluster, whose rates are noise, is thus balanced by count.
	idleRate = 64 << 10
)

// Streams is what the leader has measured of the event streams. The zero value balances by count.
type Streams struct {
	// Rates has the event bytes per second by source. A missing source counts as an average one.
	Rates map[uint64]float64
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

// weigher returns a function for a source's load. The loads of all sources add up to their number.
func (s *Streams) weigher(sources, members int) func(source uint64) float64 {
	var sum int64 // exact, so that the order of the map does not matter
	for _, rate := range s.Rates {
		sum += int64(rate)
	}
	mean, idle := float64(sum)/float64(max(1, len(s.Rates))), idleRate*float64(max(1, members))/float64(max(1, sources))
	return func(source uint64) float64 {
		if rate, ok := s.Rates[source]; ok {
			return (rate + idle) / (mean + idle)
		}
		return 1
	}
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
	for len(out) < p.MaxRebalanced {
		from, to, i := p.nextMove(b, movable)
		if i < 0 {
			break
		}
		s := movable[from][i]
		movable[from] = slices.Delete(movable[from], i, i+1)
		b.add(s, from, -1)
		b.add(s, to, 1)
		p.memory.move(p.memory.stream(s.stripe), from, to)
		out = append(out, state.Command{Assign: &state.Assign{Source: s.id, Node: to}})
		p.Streams.Balancing = true
	}
	return out
}

// nextMove returns the index in movable[from] of the next source to move, or -1.
func (p *planner) nextMove(b *balance, movable map[string][]stream) (from, to string, index int) {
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
		if !p.getsStreams(to) || !p.hasRoomForStream(to) {
			continue
		}
		for _, m := range slices.Backward(members[i+1:]) {
			if b.fullness(m.Name) <= 1+tolerance && b.fullness(to) >= 1-tolerance {
				break
			}
			if index := b.choose(movable[m.Name], m.Name, to); index >= 0 {
				return m.Name, to, index
			}
		}
	}
	return "", "", -1
}

// hasRoomForStream reports whether a member has the memory to take an average source for balance.
func (p *planner) hasRoomForStream(name string) bool {
	return p.memory.fits(name, p.memory.meanStream(p.View.Catalog.NumSources()), balanceFill)
}

// choose returns the index of the best source to move, or -1 if no move would help. It prefers one that fits
// into the target's share, and then keeps each stripe's sources together and with an owner of the stripe.
func (b *balance) choose(sources []stream, from, to string) int {
	var affinity [shard.Stripes][3]float64 // the lowest wins
	for s := range shard.AllStripes.All() {
		at := b.byStripe[s]
		affinity[s] = [3]float64{b.owns(from, s) - b.owns(to, s), -at[to], b.stripeSources[s] - at[from]}
	}
	toLoad, toShare := b.load[to], b.share[to]
	best, bestRank := -1, [5]float64{}
	for i, s := range sources {
		if b.unreachable[to][s.id] {
			continue
		}
		after := (toLoad + s.load) / toShare
		if !b.evensOut(s, from, to) || !b.memory.fits(to, b.memory.stream(s.stripe), balanceFill) {
			continue
		}
		a := affinity[s.stripe]
		rank := [5]float64{max(after, 1+tightTolerance), a[0], a[1], a[2], -s.load}
		if best < 0 || slices.Compare(rank[:], bestRank[:]) < 0 {
			best, bestRank = i, rank
		}
	}
	return best
}

// evensOut reports whether moving a source would lower the higher of two members' loads by minGain.
func (b *balance) evensOut(s stream, from, to string) bool {
	return (b.load[to]+s.load)/b.share[to] <= (b.load[from]-minGain*s.load)/b.share[from]
}
