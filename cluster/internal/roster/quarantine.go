package roster

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
)

// slowerThan is the part of another member's speed below which a member is clearly slower.
const slowerThan = 0.75

// speed ranks members that are behind, which read as much as they can. It is compared with the live events
// of other members, which are the load that a member must carry.
func (member *record) speed() float64 {
	if member.waitsForDisk() {
		return 0
	}
	return member.workload.throughput()
}

func (member *record) waitsForDisk() bool { return member.workload.cause == string(admission.Disk) }

// isThrottledWithoutBacklog reports whether a member's process keeps stopping, although it reads all of its events. Its
// load is then not the cause, and its speed shows only how little its engines send.
func (member *record) isThrottledWithoutBacklog() bool {
	return member.workload.throttled && member.workload.waiting == 0
}

// deservesQuarantine reports whether the cluster would be better off without a Slow member.
func (d *decision) deservesQuarantine(member *record) bool {
	displaced, found := d.placeFor(member)
	exempt := d.within(maxBackoffPeriods, member.workload.abandonedAt)
	if !found || exempt {
		return false
	}
	peers := d.peersOf(member)
	// The displaced member counts as a peer. Otherwise a member that is only full of that one's streams would seem slower.
	if displaced != nil && d.keepsUp(displaced) && !displaced.departs() {
		peers.shares++
		peers.read += displaced.workload.read
		peers.utilization += displaced.workload.utilization
	}
	return d.isSlower(member, peers, displaced != nil) && peers.haveHeadroom() && d.fits(member.Name)
}

// isSlower reports whether a member is behind because of its own speed, and not because of the cluster's load.
// displaces is set if its quarantine would end another member's.
func (d *decision) isSlower(member *record, peers peers, displaces bool) bool {
	switch {
	case member.inQuarantine() || member.departs():
		return true
	case member.isThrottledWithoutBacklog():
		return true
	case d.within(1, member.workload.relievedAt) && !member.waitsForDisk(): // it reads less because its streams have left
		return false
	case member.speed()*peers.shares <= slowerThan*peers.read:
		return true
	case displaces || d.quarantineEndedEarly() || d.resyncedLately(member):
		return false
	}
	// A member that reads about as much as its peers may only be full, so a smaller share is tried first. One that
	// reads far more than each has a load that would overwhelm the next member too.
	return d.isOverloaded(member) && !peers.readFarLessThan(member)
}

// quarantineEndedEarly reports whether a quarantine has lately ended early. The backlog that it left on the others says nothing
// about their speed.
func (r *Roster) quarantineEndedEarly() bool {
	return slices.ContainsFunc(r.records, func(member *record) bool { return r.within(maxBackoffPeriods, member.recalledAt) })
}

// placeFor finds a place in quarantine for a member. If all are taken, or the others have long had no headroom for one
// more, it returns the best member that can leave quarantine instead.
func (d *decision) placeFor(member *record) (displaced *record, found bool) {
	if member.inQuarantine() {
		return nil, true
	}
	waitsForHeadroom := d.isOverloaded(member) && !d.peersOf(member).haveHeadroom()
	if d.isMinority(d.countInQuarantine()+1) && !waitsForHeadroom {
		return nil, true
	}
	var holders []*record
	for _, holder := range d.records {
		if holder.inQuarantine() && d.yields(holder, member) {
			holders = append(holders, holder)
		}
	}
	if len(holders) == 0 {
		return nil, false
	}
	return slices.MaxFunc(holders, func(a, b *record) int {
		return cmp.Or(
			cmp.Compare(d.absence(a), d.absence(b)), // an absent member needs no place
			cmp.Compare(a.rung, b.rung),             // then the one that has returned furthest
			b.descendedAt.Compare(a.descendedAt),    // then the one that has waited longest
		)
	}), true
}

// yields reports whether a member in quarantine gives its place to a Slow one. Only work shows whether it has recovered, so
// it gets a trial. A member that has just failed such a trial must be clearly slower, or the two would swap for ever.
func (d *decision) yields(holder, to *record) bool {
	switch {
	case !d.isPresent(to): // it has no work to lose
		return false
	case !d.isPresent(holder):
		return true
	case !d.keepsUp(holder):
		return false
	}
	return !to.onProbation || !holder.workload.knowsBestRead || to.speed() < slowerThan*holder.workload.bestRead
}

func (r *Roster) countInQuarantine() (n int) {
	for _, member := range r.records {
		if member.inQuarantine() {
			n++
		}
	}
	return n
}

func (r *Roster) isMinority(n int) bool { return 2*n < len(r.records) }

func (r *Roster) takesStreams(member *record) bool {
	return rightsOf(r.states(member), member.rung).Streams > Loses
}

// isOverloaded reports whether a member has been behind for longer than a passing backlog explains.
func (r *Roster) isOverloaded(member *record) bool {
	return member.workload.staysBehind && member.workload.behindAt.Sub(member.workload.behindSince) >= catchUpPeriods*r.cfg.Period
}

// peers describes the members, other than one, that take streams and are not in quarantine.
type peers struct {
	all        int
	overloaded int // see isOverloaded
	live       int // all live members, and that one

	// These cover only the peers that keep up.
	shares      float64 // sum of their rungs' shares
	read        float64 // sum
	utilization float64 // sum, weighted by share
	mostRead    float64 // of any one
}

func (r *Roster) peersOf(of *record) (s peers) {
	for _, member := range r.records {
		if member == of || r.isPresent(member) {
			s.live++
		}
		if member == of || member.inQuarantine() || !r.takesStreams(member) {
			continue
		}
		s.all++
		switch {
		case r.keepsUp(member) && !r.within(1, member.workload.abandonedAt): // without work, any member keeps up
			s.shares += member.rung.share()
			s.utilization += member.workload.utilization * member.rung.share()
			s.read += member.workload.read
			s.mostRead = max(s.mostRead, member.workload.read)
		case r.isOverloaded(member):
			s.overloaded++
		}
	}
	return s
}

// readFarLessThan reports whether each peer that keeps up reads far less than a member.
func (s peers) readFarLessThan(member *record) bool { return s.mostRead < slowerThan*member.speed() }

// haveHeadroom reports whether the peers that keep up are a majority, and can take one more share as far as their utilization shows.
func (s peers) haveHeadroom() bool {
	if 2*s.shares <= float64(s.live) {
		return false
	}
	withOneMore := s.utilization * (s.shares + 1) / s.shares
	return withOneMore < s.shares
}

// hasLastReplica reports whether a live member serves a stripe whose other owners are all in one of the given states.
func (r *Roster) hasLastReplica(member *record, unusable States) bool {
	if !r.isPresent(member) {
		return false
	}
	boots := map[string]uint64{} // of the usable others
	for _, other := range r.records {
		if other != member && !r.states(other).Any(unusable) {
			boots[other.Name] = other.Boot
		}
	}
	for part, owners := range r.view.Owners {
		soleStripes := r.view.Owned(uint32(part), member.Name)
		for _, o := range owners {
			if boots[o.Name] == o.Boot {
				soleStripes &= o.Except
			}
		}
		if soleStripes != 0 && r.view.Ready(uint32(part), member.Name) {
			return true
		}
	}
	return false
}
