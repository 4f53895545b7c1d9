package shard

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/zeebo/xxh3"
)

// ErrPlacement is wrapped by every error of Place.
var ErrPlacement = errors.New("cannot place partitions")

// Member is a node that may own partitions.
type Member struct {
	Name    string
	Zone    string  // "" = no zone known
	Machine string  // within its zone; "" = one of its own
	Weight  float64 // share relative to others; 0 = 1
	// Away marks a member that is temporarily unavailable. It receives no replicas, and none moves off it for
	// zones or balance.
	Away bool
}

func (m Member) weight() float64 {
	if m.Weight <= 0 {
		return 1
	}
	return m.Weight
}

// Placement lists the owners of every partition. Owners[p] has their names, sorted; there is no primary.
type Placement struct {
	Owners [][]string
}

// PlaceConfig is the input of Place.
type PlaceConfig struct {
	Partitions uint32
	// Replicas is the number of owners per partition. If there are fewer members, each owns every partition.
	Replicas int
	// Weights is the measured load of each partition, as one number; nil means that all are equal. Each counts
	// as at least a hundredth of the mean, so that empty partitions are spread too.
	Weights []float64
	// Tolerance is the fraction by which a member may deviate from its share before replicas move; 0 = 0.10.
	Tolerance float64
	// Fixed disables moves for zones and balance. Place only adds missing replicas and drops surplus ones.
	Fixed bool
	// Pinned partitions get missing replicas and lose surplus ones, but do not move for zones or
	// balance. nil pins none.
	Pinned []bool
	// Light partitions have negligible weight. They are balanced separately, by count, so that an overloaded
	// member does not lose them all without being relieved. nil marks none.
	Light []bool
	// MaxMoves requests the next step instead of the final placement (0). A step either repairs missing and
	// surplus replicas, or makes at most MaxMoves moves for zones and balance, at most one per partition.
	// Steps converge if each is carried out completely.
	MaxMoves int
	// Sizes has the memory of one replica of each partition, and Headroom what each member may still receive, by name.
	// A replica that fits nowhere stays missing. Without Sizes there is no limit.
	Sizes    []float64
	Headroom map[string]Headroom
}

// Headroom is the memory that a member has left for missing replicas, and for replicas that only move.
type Headroom struct{ Repair, Balance float64 }

// Place computes the owners of all partitions. It is pure: equal arguments give an equal result on every node.
//
// It changes the previous placement, if any, as little as possible. It first replaces the replicas of departed
// members, then separates replicas that share a zone or machine, and then moves replicas from members above their share to
// members below it, until all are within the tolerance or no move helps. Placing a final placement again does
// not change it.
//
// The owners of a partition are in different zones and on different machines if there are enough. Every choice prefers the
// partition's owner on the consistent hash ring, but that preference alone moves nothing.
func Place(cfg PlaceConfig, members []Member, previous *Placement) (Placement, error) {
	if cfg.Partitions == 0 || cfg.Replicas < 1 || len(members) == 0 {
		return Placement{}, fmt.Errorf("%w: %d partitions, %d replicas, %d members", ErrPlacement, cfg.Partitions, cfg.Replicas, len(members))
	}
	if cfg.Weights != nil && len(cfg.Weights) != int(cfg.Partitions) {
		return Placement{}, fmt.Errorf("%w: %d weights for %d partitions", ErrPlacement, len(cfg.Weights), cfg.Partitions)
	}
	if cfg.Sizes != nil && len(cfg.Sizes) != int(cfg.Partitions) {
		return Placement{}, fmt.Errorf("%w: %d sizes for %d partitions", ErrPlacement, len(cfg.Sizes), cfg.Partitions)
	}
	members = slices.Clone(members)
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	for i := 1; i < len(members); i++ {
		if members[i].Name == members[i-1].Name {
			return Placement{}, fmt.Errorf("%w: two members named %s", ErrPlacement, members[i].Name)
		}
	}
	ring := &ring{partitions: cfg.Partitions, members: members}
	classes := []*placer{newPlacer(cfg, members, ring, false)}
	if slices.Contains(cfg.Light, true) {
		classes = append(classes, newPlacer(cfg, members, ring, true))
	}
	repaired, received := false, make([]float64, len(members))
	for _, p := range classes {
		p.received = received
		p.keepPrevious(previous)
		p.repair()
		repaired = repaired || p.repaired
	}
	out, budget := Placement{Owners: make([][]string, cfg.Partitions)}, cfg.MaxMoves
	for _, p := range classes {
		switch {
		case cfg.Fixed:
		case cfg.MaxMoves == 0:
			for p.step(math.MaxInt) > 0 {
			}
		case !repaired:
			budget -= p.step(budget)
		}
		p.report(out)
	}
	if ring.err != nil {
		return Placement{}, fmt.Errorf("%w: %w", ErrPlacement, ring.err)
	}
	return out, nil
}

// placer places either the light partitions or the others. It belongs to one call of Place.
type placer struct {
	cfg      PlaceConfig
	members  []Member // sorted by name; other fields refer to members by index
	domains  domains
	received []float64 // by member: the sizes of its new replicas; shared by both placers
	ring     *ring     // shared by both placers
	parts    []int     // the partitions to place; the others have no weight and no owners here
	replicas int       // owners per partition, at most the number of members
	weights  []float64 // by partition
	owners   [][]int   // partition -> indices of members
	load     []float64 // member -> total weight of its replicas
	mean     float64   // load per unit of member weight when no replica is missing
	repaired bool      // the previous placement had missing or surplus replicas
}

func newPlacer(cfg PlaceConfig, members []Member, ring *ring, light bool) *placer {
	p := &placer{
		cfg: cfg, members: members, domains: domainsOf(members), ring: ring, replicas: min(cfg.Replicas, len(members)), weights: make([]float64, cfg.Partitions),
		owners: make([][]int, cfg.Partitions), load: make([]float64, len(members)),
	}
	if p.cfg.Tolerance == 0 {
		p.cfg.Tolerance = 0.10
	}
	if light { // the set of light partitions changes, and that alone should not move them
		p.cfg.Tolerance *= 1.5
	}
	var shares, total float64
	for _, m := range members {
		shares += m.weight()
	}
	for _, w := range cfg.Weights {
		total += w
	}
	ownersCap := p.replicas + 1 // more owners are rare, so one allocation serves nearly all partitions
	all := make([]int, len(p.owners)*ownersCap)
	least := total / float64(cfg.Partitions) / 100
	for part := range p.weights {
		if light != (part < len(cfg.Light) && cfg.Light[part]) {
			continue
		}
		p.parts = append(p.parts, part)
		p.owners[part] = all[part*ownersCap : part*ownersCap : (part+1)*ownersCap]
		p.weights[part] = 1
		if total > 0 && !light {
			p.weights[part] = max(least, cfg.Weights[part])
		}
		p.mean += p.weights[part] * float64(p.replicas) / shares
	}
	return p
}

// keepPrevious starts from the previous owners that are still members.
func (p *placer) keepPrevious(previous *Placement) {
	if previous == nil {
		return
	}
	index := make(map[string]int, len(p.members))
	for i, m := range p.members {
		index[m.Name] = i
	}
	for _, part := range p.parts {
		if part >= len(previous.Owners) {
			return
		}
		for _, name := range previous.Owners[part] {
			if i, ok := index[name]; ok {
				p.add(part, i)
			} else {
				p.repaired = true
			}
		}
	}
}

func (p *placer) add(part, member int) {
	p.owners[part] = append(p.owners[part], member)
	p.load[member] += p.weights[part]
}

// receive adds a new replica. A dropped one frees no headroom, because it stays until its move is complete.
func (p *placer) receive(part, member int) {
	p.add(part, member)
	if p.cfg.Sizes != nil {
		p.received[member] += p.cfg.Sizes[part]
	}
}

func (p *placer) fits(part, member int, missing bool) bool {
	if p.cfg.Sizes == nil || p.cfg.Sizes[part] == 0 {
		return true
	}
	headroom, needed := p.cfg.Headroom[p.members[member].Name], p.received[member]+p.cfg.Sizes[part]
	return needed <= headroom.Balance || missing && needed <= headroom.Repair
}

func (p *placer) drop(part, member int) {
	at := slices.Index(p.owners[part], member)
	p.owners[part] = slices.Delete(p.owners[part], at, at+1)
	p.load[member] -= p.weights[part]
}

// overlap returns the highest Member.Overlap of a member with the owners of part other than except.
func (p *placer) overlap(part, member, except int) (most int) {
	for _, o := range p.owners[part] {
		if o != except {
			most = max(most, p.members[o].Overlap(p.members[member]))
		}
	}
	return most
}

// ratio returns a member's load per unit of its weight.
func (p *placer) ratio(member int) float64 { return p.load[member] / p.members[member].weight() }

// ratioWith returns the ratio that a member would have with an additional replica of part.
func (p *placer) ratioWith(part, member int) float64 {
	return p.ratio(member) + p.weights[part]/p.members[member].weight()
}

// report writes the owners of p's partitions to out.
func (p *placer) report(out Placement) {
	for _, part := range p.parts {
		owners := p.owners[part]
		slices.Sort(owners) // members are in order of name
		out.Owners[part] = make([]string, len(owners))
		for i, o := range owners {
			out.Owners[part][i] = p.members[o].Name
		}
	}
}

// repair adds and drops owners until every partition has the right number. It adds the ring's owners first, so
// that other replicas do not use up those members' shares.
func (p *placer) repair() {
	for _, part := range p.parts {
		for len(p.owners[part]) > p.replicas {
			p.drop(part, p.surplusOwner(part))
			p.repaired = true
		}
		if len(p.owners[part]) < p.replicas {
			if next := p.nextOwner(part, -1); next >= 0 && next == p.ring.owner(part) {
				p.receive(part, next)
				p.repaired = true
			}
		}
	}
	for _, part := range p.parts {
		for len(p.owners[part]) < p.replicas {
			next := p.nextOwner(part, -1)
			if next < 0 {
				break // all others are away or full
			}
			p.receive(part, next)
			p.repaired = true
		}
	}
}

// nextOwner chooses an owner for a partition in place of another (-1 = none), or returns -1. It prefers an unused zone,
// an unused machine, and then members that would stay within their share. Among those, the ring's owner wins, or else the highest
// rendezvous score. If every member would exceed its share, it chooses the least loaded.
func (p *placer) nextOwner(part, replaced int) int {
	best, bestRank := -1, [3]float64{}
	for i, m := range p.members {
		if m.Away || slices.Contains(p.owners[part], i) || !p.fits(part, i, replaced < 0) {
			continue
		}
		rank := [3]float64{float64(p.overlap(part, i, replaced)), 1, p.ratioWith(part, i)} // the lowest wins
		if rank[2] <= p.mean {
			h := xxh3.HashStringSeed(m.Name, uint64(part)+1)
			u := (float64(h>>11) + 0.5) / (1 << 53)
			rank[1], rank[2] = 0, m.weight()/math.Log(u)
			if i == p.ring.owner(part) {
				rank[1] = -1
			}
		}
		if best < 0 || slices.Compare(rank[:], bestRank[:]) < 0 {
			best, bestRank = i, rank
		}
	}
	return best
}

// surplusOwner chooses the owner to drop from a partition. It prefers, in order: one that is Away, one that
// shares its machine or zone with another, one that is not the ring's owner, and the most loaded.
func (p *placer) surplusOwner(part int) int {
	rank := func(o int) []float64 {
		return []float64{indicator(p.members[o].Away), float64(p.overlap(part, o, o)), indicator(o != p.ring.owner(part)), p.ratio(o)}
	}
	return slices.MaxFunc(p.owners[part], func(a, b int) int { return slices.Compare(rank(a), rank(b)) })
}

func indicator(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
