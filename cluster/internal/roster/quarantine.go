package roster

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/state"
)

// slowerThan is the part of another member's speed below which a member is clearly slower.
const slowerThan = 0.75

// speed ranks members that are behind, which read as much as they can.
func (p *record) speed() float64 {
	if p.pace.cause == string(admission.Disk) {
		return 0
	}
	return p.pace.read
}

// deservesQuarantine reports whether the cluster would be better off without a Slow member.
func (d *decision) deservesQuarantine(p *record) bool {
	yielder, found := d.placeFor(p)
	if !found || !d.view.Supports(state.Protocol10) || d.within(maxBackoffPeriods, p.pace.refused) {
		return false
	}
	peers := d.peersOf(p)
	// The yielder counts as a peer. Without it, a member that is only full of the yielder's streams would seem slower.
	if yielder != nil && d.calm(yielder) && departure(yielder.Member) == 0 {
		peers.calm, peers.read = peers.calm+1, peers.read+yielder.pace.read
		peers.utilization += yielder.pace.utilization
	}
	slower := p.cause != "" || departure(p.Member) != 0 || p.speed()*peers.calm <= slowerThan*peers.read
	if yielder == nil && !d.neededAll() {
		// A member that reads about as much as its peers may only be full, so a smaller share is tried first. One that
		// reads far more than each has a load that would overwhelm the next member too.
		slower = slower || d.isOverloaded(p) && slowerThan*p.speed() <= peers.mostRead
	}
	return slower && peers.haveRoom() && d.fits(p.Name)
}

// neededAll reports whether a quarantine has lately ended early. The backlog that it left on the others says nothing
// about their speed.
func (r *Roster) neededAll() bool {
	return slices.ContainsFunc(r.records, func(p *record) bool { return r.within(maxBackoffPeriods, p.recalledAt) })
}

// placeFor finds a place in quarantine for a member. If all are taken, or the others have long had no room for one
// more, it returns the best member that yields its own.
func (d *decision) placeFor(p *record) (yielder *record, found bool) {
	waitsForRoom := d.isOverloaded(p) && !d.peersOf(p).haveRoom()
	if p.cause != "" || d.isMinority(d.confined()+1) && !waitsForRoom {
		return nil, true
	}
	holders := slices.DeleteFunc(slices.Clone(d.records), func(h *record) bool { return h.cause == "" || !d.yields(h, p) })
	if len(holders) == 0 {
		return nil, false
	}
	return slices.MaxFunc(holders, func(a, b *record) int {
		return cmp.Or(cmp.Compare(d.absence(a), d.absence(b)), cmp.Compare(a.rung, b.rung), b.fellAt.Compare(a.fellAt))
	}), true
}

// yields reports whether a confined member gives its place to a Slow one. Only work shows whether it has recovered, so
// it gets a trial. A member that has just failed such a trial must be clearly slower, or the two would swap for ever.
func (d *decision) yields(holder, to *record) bool {
	switch {
	case d.absence(to) != 0: // it has no work to lose
		return false
	case d.absence(holder) != 0:
		return true
	case !d.calm(holder):
		return false
	}
	return !to.unproven || !holder.pace.measured || to.speed() < slowerThan*holder.pace.proven
}

func (r *Roster) confined() (n int) {
	for _, p := range r.records {
		if p.cause != "" {
			n++
		}
	}
	return n
}

func (r *Roster) isMinority(n int) bool { return 2*n < len(r.records) }

func (r *Roster) takesStreams(p *record) bool { return rightsOf(r.states(p), p.rung).Streams > Loses }

func (r *Roster) isOverloaded(p *record) bool {
	return p.pace.stays && p.pace.behindAt.Sub(p.pace.behindSince) >= catchUpPeriods*r.cfg.Period
}

// peers describes the members, other than one, that take streams and are not confined.
type peers struct {
	all, overloaded   int
	calm              float64 // the shares of the calm ones
	live              int     // all live members, and that one
	read, utilization float64 // sums over the calm ones
	mostRead          float64 // of any calm one
}

func (r *Roster) peersOf(of *record) (s peers) {
	for _, p := range r.records {
		if p == of || r.absence(p) == 0 {
			s.live++
		}
		if p == of || p.cause != "" || !r.takesStreams(p) {
			continue
		}
		s.all++
		switch {
		case r.calm(p) && !r.within(1, p.pace.refused): // without work, any member is calm
			s.calm, s.utilization = s.calm+p.rung.share(), s.utilization+p.pace.utilization*p.rung.share()
			s.read, s.mostRead = s.read+p.pace.read, max(s.mostRead, p.pace.read)
		case r.isOverloaded(p):
			s.overloaded++
		}
	}
	return s
}

// haveRoom reports whether the calm peers are a majority, and can take one more share as far as their utilization shows.
func (s peers) haveRoom() bool {
	return 2*s.calm > float64(s.live) && s.utilization*(s.calm+1)/s.calm < s.calm
}

// hasLastReplica reports whether a live member serves a stripe whose other owners are all in one of the given states.
func (r *Roster) hasLastReplica(p *record, unusable States) bool {
	if r.absence(p) != 0 {
		return false
	}
	boots := map[string]uint64{} // of the usable others
	for _, other := range r.records {
		if other != p && !r.states(other).Any(unusable) {
			boots[other.Name] = other.Boot
		}
	}
	for part, owners := range r.view.Owners {
		alone := r.view.Owned(uint32(part), p.Name)
		for _, o := range owners {
			if boots[o.Name] == o.Boot {
				alone &= o.Except
			}
		}
		if alone != 0 && r.view.Ready(uint32(part), p.Name) {
			return true
		}
	}
	return false
}
