package plan

import (
	"math"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/shard"
)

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
	scale         loadScale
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

func (p *planner) newBalance(candidates []shard.Member, measured RateTotal) balance {
	b := balance{
		candidates: candidates, memory: p.memory, sources: p.View.Catalog.NumSources(), unreachable: p.Streams.Unreachable,
		load: map[string]float64{}, share: map[string]float64{}, owned: map[string]shard.StripeSet{},
	}
	b.scale = newLoadScale(p.Streams.Rates, measured, b.sources, len(candidates))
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
// the lowest Rights.Unready, memory headroom, the least excess
// over slack times the share, the most sources of the same stripe, an owner of that stripe, the lowest load, and
// the highest rendezvous score. An ingest node that also owns the stripe saves a network hop.
func (b *balance) place(s stream, rights map[string]roster.Rights, slack float64) string {
	rank := func(r shard.Member) []float64 { // the lowest wins
		load, share := b.load[r.Name], b.share[r.Name]
		over := max(0, load+s.load-math.Ceil(slack*share))
		overfull := b.memory.excess(r.Name, b.memory.stream(s.stripe), balanceUtilization)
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
