package scheduler

import (
	"cmp"
	"slices"
)

// ring has one fleet's ranks of one layout, in the order of their IDs.
//
// Usually few ranks hold more of a prompt than the others. So the ring is divided into sections, and a decision looks
// for a rank's source only if a section beside the rank has one. A section has at least PartnersPerSide ranks.
type ring struct {
	members []*Target
	longest []int32 // by section: the longest prefix in host memory
	reading uint64  // the shortlist.readings that longest reflects
}

// joinRing sorts the members, and makes them a ring.
func joinRing(members []*Target) {
	slices.SortFunc(members, func(a, b *Target) int { return cmp.Compare(a.ID, b.ID) })
	r := &ring{members: members, longest: make([]int32, max(len(members)/PartnersPerSide, 1))}
	for i, t := range members {
		t.Peer.ring = r
		t.Peer.position = i
	}
}

func (r *ring) section(position int) int { return min(position/PartnersPerSide, len(r.longest)-1) }

// neighbors yields each rank within PartnersPerSide of p once, the nearest first.
func (p *Peer) neighbors(yield func(*Target) bool) {
	members := p.ring.members
	n := len(members)
	for distance := 1; distance <= min(PartnersPerSide, n/2); distance++ {
		if !yield(members[(p.position+distance)%n]) || 2*distance < n && !yield(members[(p.position+n-distance)%n]) {
			return
		}
	}
}

// longestNear returns a bound on the prefix that any neighbor holds in host memory, by the list's holdings.
func (p *Peer) longestNear(l *shortlist) int32 {
	r := p.ring
	if r.reading != l.readings {
		r.reading = l.readings
		clear(r.longest)
		for i, t := range r.members {
			longest := &r.longest[r.section(i)]
			*longest = max(*longest, l.holdings.Host(t.Index))
		}
	}
	n, own := len(r.longest), r.section(p.position)
	return max(r.longest[(own+n-1)%n], r.longest[own], r.longest[(own+1)%n])
}
