package send

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard"
)

// receiver is a node that gets the frames of some stripes of a partition.
type receiver struct {
	peer    *peer
	stripes shard.StripeSet
}

// lingering is a former receiver that keeps getting frames, because it may not know yet that it was replaced.
type lingering struct {
	receiver
	partition int
	until     time.Time
}

// routing lists the destinations of a slot's frames. Stripes with the same receivers share one. It is
// immutable.
type routing struct {
	routes   [][]*peer // by partition, ordered by peer index
	wants    []set     // by peer index: partitions of which the peer is an owner or a target
	routedTo []set     // by peer index: wants plus the partitions in which the peer lingers
}

func (t *table) routes(s *slot, partition int) []*peer { return t.routings[s.stripe].routes[partition] }
func (t *table) want(s *slot, p *peer) set             { return t.setOf(t.routings[s.stripe].wants, p) }
func (t *table) routed(s *slot, p *peer) set           { return t.setOf(t.routings[s.stripe].routedTo, p) }

func (t *table) setOf(sets []set, p *peer) set {
	if p.index < len(sets) && sets[p.index] != nil {
		return sets[p.index]
	}
	return t.none
}

// mark adds partition p to pe's entry in sets, and returns sets, extended if necessary.
func (t *table) mark(sets []set, pe *peer, p int) []set {
	for len(sets) <= pe.index {
		sets = append(sets, nil)
	}
	if sets[pe.index] == nil {
		sets[pe.index] = newSet(t.partitions)
	}
	sets[pe.index].add(p)
	return sets
}

func (f *Fanout) receiversIn(v *state.View) [][]receiver {
	out := make([][]receiver, len(v.Owners))
	for p := range out {
		for _, name := range v.Receivers(uint32(p)) {
			out[p] = append(out[p], receiver{f.peers.get(name), v.Received(uint32(p), name)})
		}
	}
	return out
}

// linger records the stripes that receivers lose between old and t. A stripe that a node receives again stops
// lingering there. The caller holds f.build.
func (f *Fanout) linger(old, t *table, now time.Time) {
	var next []lingering
	keep := func(l lingering) {
		for _, r := range t.receivers[l.partition] {
			if r.peer == l.peer {
				l.stripes &^= r.stripes
			}
		}
		if l.stripes != 0 {
			next = append(next, l)
		}
	}
	for _, l := range f.build.linger {
		keep(l)
	}
	for p, receivers := range old.receivers {
		for _, r := range receivers {
			keep(lingering{r, p, now.Add(f.cfg.Linger)})
		}
	}
	f.build.linger = next
}

// route builds one routing for each class of stripes that no receiver distinguishes.
func (f *Fanout) route(t *table) {
	for rest := shard.AllStripes; rest != 0; {
		stripe, class := rest.First(), rest
		r := &routing{routes: make([][]*peer, t.partitions)}
		add := func(p int, to receiver) bool {
			if !to.stripes.Has(stripe) {
				class &^= to.stripes
				return false
			}
			class &= to.stripes
			r.routes[p], r.routedTo = append(r.routes[p], to.peer), t.mark(r.routedTo, to.peer, p)
			return true
		}
		for _, l := range f.build.linger {
			add(l.partition, l.receiver)
		}
		for p, receivers := range t.receivers {
			for _, to := range receivers {
				if add(p, to) {
					r.wants = t.mark(r.wants, to.peer, p)
				}
			}
			slices.SortFunc(r.routes[p], func(a, b *peer) int { return a.index - b.index })
		}
		for s := range class.All() {
			t.routings[s] = r
		}
		rest &^= class
	}
}

// expire removes the lingering receivers whose time is up, and returns the next expiry or the zero time.
// It closes their replicas before it changes the routes. Otherwise a peer that becomes a receiver again could
// have an open replica that has missed frames.
func (f *Fanout) expire(now time.Time) (next time.Time) {
	f.build.Lock()
	defer f.build.Unlock()
	old := f.table.Load()
	expired := map[receiver]set{}
	f.build.linger = slices.DeleteFunc(f.build.linger, func(l lingering) bool {
		if now.Before(l.until) {
			if next.IsZero() || l.until.Before(next) {
				next = l.until
			}
			return false
		}
		if expired[l.receiver] == nil {
			expired[l.receiver] = newSet(old.partitions)
		}
		expired[l.receiver].add(l.partition)
		return true
	})
	if len(expired) == 0 {
		return next
	}
	for e := range old.slots.all {
		s := e.slot
		s.mu.Lock()
		for r, parts := range expired {
			if r.stripes.Has(s.stripe) {
				s.close(r.peer, parts)
				s.cancel(r.peer, parts)
			}
		}
		s.mu.Unlock()
	}
	t := *old
	f.route(&t)
	f.table.Store(&t)
	f.suspects.all.Store(true)
	return next
}
