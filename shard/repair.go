package shard

import (
	"math"
	"slices"

	"github.com/zeebo/xxh3"
)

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
