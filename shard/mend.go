package shard

import (
	"math"
	"slices"

	"github.com/zeebo/xxh3"
)

// mend gives every partition as many owners as it should have. The ring's owners are added
// first, so that other replicas do not use up their shares.
func (p *placer) mend() {
	for _, part := range p.parts {
		for len(p.owners[part]) > p.replicas {
			p.drop(part, p.spare(part))
			p.mended = true
		}
		if len(p.owners[part]) < p.replicas {
			if next := p.further(part); next >= 0 && next == p.ring.owner(part) {
				p.add(part, next)
				p.mended = true
			}
		}
	}
	for _, part := range p.parts {
		for len(p.owners[part]) < p.replicas {
			next := p.further(part)
			if next < 0 {
				break // all others are away
			}
			p.add(part, next)
			p.mended = true
		}
	}
}

// further picks one more owner for a partition, or -1: members of new zones first, then
// those that it does not lift above their share. Among these the ring's owner wins, or else
// the highest rendezvous score; when all have their share, the lightest is taken.
func (p *placer) further(part int) int {
	best, bestRank := -1, [3]float64{}
	for i, m := range p.members {
		if m.Away || slices.Contains(p.owners[part], i) {
			continue
		}
		rank := [3]float64{number(p.clashes(part, i, i)), 1, p.with(part, i)} // the lowest wins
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

// spare returns the owner that a partition can best do without: one that is away, one that
// shares its zone with another, one that is not the ring's, the heaviest.
func (p *placer) spare(part int) int {
	rank := func(o int) []float64 {
		return []float64{number(p.members[o].Away), number(p.clashes(part, o, o)), number(o != p.ring.owner(part)), p.ratio(o)}
	}
	return slices.MaxFunc(p.owners[part], func(a, b int) int { return slices.Compare(rank(a), rank(b)) })
}

func number(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
