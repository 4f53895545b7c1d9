package search

import (
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// plan is the routing table for reads, derived from one view. It is immutable.
type plan struct {
	view     *state.View
	segments []segment // by partition
	tables   *slotTables
}

func (p *plan) slots(g indexer.GroupID) *slotTable { return p.tables.of(p.view, g) }

// segment lists the ready owners of one partition.
type segment struct {
	here    shard.StripeSet // stripes of which this process is a ready owner (rule Q4)
	others  []remoteOwner   // the other ready owners
	striped bool
}

// remoteOwner is another node and the stripes that it serves.
type remoteOwner struct {
	*peer
	stripes shard.StripeSet
}

// stripeOf returns a set that contains only the slot's stripe, or the empty set if the slot is not live.
func (p *plan) stripeOf(g indexer.GroupID, s indexer.Slot) shard.StripeSet {
	return p.slots(g).stripeOf(s)
}

// plan returns the plan for the current view. It is cached until the view changes.
func (s *Search) plan() *plan {
	v := s.deps.View()
	last := s.current.Load()
	if last != nil && last.view == v {
		return last
	}
	if last != nil && sameOwners(v, last.view) {
		next := &plan{view: v, segments: last.segments, tables: &s.tables}
		s.current.Store(next)
		return next
	}
	p := &plan{view: v, segments: make([]segment, len(v.Owners)), tables: &s.tables}
	self, known := v.Member(s.cfg.Name)
	present := known && self.Boot == s.cfg.Boot
	boots := make(map[string]uint64, len(v.Members))
	peers := make(map[string]*peer, len(v.Members))
	for _, m := range v.Members {
		boots[m.Name] = m.Boot
		peers[m.Name] = s.peer(m.Name)
	}
	for i, owners := range v.Owners {
		g := &p.segments[i]
		g.striped = v.Striped(uint32(i))
		for _, o := range owners {
			switch ready := boots[o.Name] == o.Boot && o.Boot != 0; {
			case ready && o.Name != s.cfg.Name:
				g.others = append(g.others, remoteOwner{peers[o.Name], o.Stripes()})
			case ready && present:
				g.here = o.Stripes()
			}
		}
	}
	// Concurrent callers build equal plans. If a late store installs an older view's plan, the next call
	// replaces it.
	s.current.Store(p)
	return p
}

// sameOwners reports whether two views have the same shard map, and the same processes as members.
func sameOwners(a, b *state.View) bool {
	sameProcess := func(a, b state.Member) bool { return a.Name == b.Name && a.Boot == b.Boot }
	return slices.EqualFunc(a.Members, b.Members, sameProcess) && slices.EqualFunc(a.Owners, b.Owners, slices.Equal)
}

// segment returns the owners of a partition. An unknown partition has none.
func (p *plan) segment(id indexer.PartitionID) segment {
	if int(id) >= len(p.segments) {
		return segment{}
	}
	return p.segments[id]
}

// Reasons that Ready returns. notReadyCatchingUp means that owned partitions are still being resynced.
const (
	NotReadyLease      = "waiting_for_leader"
	NotReadyJoining    = "joining"
	notReadyCatchingUp = "filling_partitions"
)

// Ready reports whether this node can serve its part of the index. It must own a partition, and all of
// its partitions must be in sync under this process's boot ID. Under StaleRefuse it also needs a lease.
// Under StaleMark it stays ready without one, because clients that use only ready nodes would otherwise
// have none after a loss of quorum. reason is one of the NotReady constants.
func (s *Search) Ready() (ok bool, reason, detail string) {
	v := s.deps.View()
	self, known := v.Member(s.cfg.Name)
	if !known || self.Boot != s.cfg.Boot {
		return false, NotReadyJoining, "the cluster has not admitted this node yet"
	}
	if s.cfg.StaleReads == StaleRefuse && !s.lease.held(v.Index) {
		return false, NotReadyLease, "no leader has confirmed this node's shard map"
	}
	var owned, outOfSync int
	for _, owners := range v.Owners {
		for _, o := range owners {
			if o.Name != s.cfg.Name {
				continue
			}
			owned++
			if o.Boot != s.cfg.Boot {
				outOfSync++
			}
		}
	}
	switch {
	case outOfSync > 0:
		return false, notReadyCatchingUp, fmt.Sprintf("%d of %d partitions are not in sync yet", outOfSync, owned)
	case owned == 0:
		return false, NotReadyJoining, "no partition is in sync on this node yet"
	}
	return true, "", ""
}

// horizon says how much of the log the other end of a remote read must have applied. Handovers and resyncs commit
// many entries that change no result. A read that waited for those would lose whole stripes to one slow fsync. A
// horizon is immutable.
type horizon struct {
	view *state.View
	// slots is an index since which the catalog is unchanged, and which has every assignment epoch whose
	// predecessor is no longer readable. owners also covers the members and the shard map.
	slots, owners uint64
}

// next returns the horizon of a later view.
func (h horizon) next(v *state.View) horizon {
	last := h.view
	if last == nil || v.Catalog != last.Catalog {
		return horizon{v, v.Index, v.Index}
	}
	for _, id := range v.ChangedSources(last) {
		if a := v.Assignment(id); a.Handover.Released() {
			h.slots = max(h.slots, a.Handover.FromEpoch)
		} else {
			h.slots = max(h.slots, a.AssignmentEpoch)
		}
	}
	if !sameOwners(v, last) {
		h.owners = v.Index
	}
	return horizon{v, h.slots, max(h.owners, h.slots)}
}

// horizonAt returns the indexes that suffice in place of one that this node has applied.
func (s *Search) horizonAt(index uint64) horizon {
	if h := s.horizon.Load(); h.view != nil && h.view.Index >= index {
		return horizon{slots: min(h.slots, index), owners: min(h.owners, index)}
	}
	return horizon{slots: index, owners: index}
}
