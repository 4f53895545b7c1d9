package search

import (
	"fmt"
	"sync"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// plan is what reads need of one view.
type plan struct {
	view     *state.View
	segments []segment                // by partition
	stripes  func() state.SlotStripes // built on first use: only striped partitions need it
}

// segment is who may answer for a partition.
type segment struct {
	here    shard.StripeSet // of which this process is a ready owner (rule Q4)
	others  []remoteOwner   // the other ready owners
	striped bool
}

// remoteOwner is another node and the stripes that it can answer for.
type remoteOwner struct {
	*peer
	stripes shard.StripeSet
}

// stripeOf returns the set of a slot's stripe; it is empty unless the slot is live.
func (p *plan) stripeOf(g indexer.GroupID, s indexer.Slot) shard.StripeSet {
	return p.stripes().Of(uint32(g), uint32(s))
}

// plan returns the plan of the present view; the same pointer while the view is the same.
func (s *Search) plan() *plan {
	v := s.deps.View()
	if p := s.current.Load(); p != nil && p.view == v {
		return p
	}
	p := &plan{view: v, segments: make([]segment, len(v.Owners)), stripes: sync.OnceValue(v.SlotStripes)}
	self, known := v.Member(s.cfg.Name)
	present := known && (self.Boot == s.cfg.Boot || s.cfg.broken.otherBoot)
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
		if s.cfg.broken.anyOwner {
			g.here = shard.AllStripes
		}
	}
	// Racing goroutines build the same; an older view that comes late is replaced by the
	// next call.
	s.current.Store(p)
	return p
}

// segment returns who may answer for a partition; nobody, when there is no such one.
func (p *plan) segment(id indexer.PartitionID) segment {
	if int(id) >= len(p.segments) {
		return segment{}
	}
	return p.segments[id]
}

// Reasons of Ready.
const (
	NotReadyLease   = "waiting_for_leader"
	NotReadyJoining = "joining"
	NotReadyFilling = "filling_partitions"
)

// Ready reports whether this node answers for its part of the index: every partition that
// the log gave it is complete under this process's boot id, and answers are not refused
// because it cannot prove that its map is current. One that marks them instead stays ready:
// whoever asks ready nodes only would have none left when a majority is lost. The reason is
// one of the constants and a detail.
func (s *Search) Ready() (ok bool, reason, detail string) {
	v := s.deps.View()
	self, known := v.Member(s.cfg.Name)
	if !known || self.Boot != s.cfg.Boot {
		return false, NotReadyJoining, "the cluster has not admitted this node yet"
	}
	if s.cfg.StaleReads == StaleRefuse && !s.lease.held(v.Index) {
		return false, NotReadyLease, "no leader has confirmed this node's shard map"
	}
	owned, open := 0, 0
	for _, owners := range v.Owners {
		for _, o := range owners {
			if o.Name != s.cfg.Name {
				continue
			}
			owned++
			if o.Boot != s.cfg.Boot {
				open++
			}
		}
	}
	switch {
	case open > 0:
		return false, NotReadyFilling, fmt.Sprintf("%d of %d partitions are not in sync yet", open, owned)
	case owned == 0:
		return false, NotReadyJoining, "no partition is in sync on this node yet"
	}
	return true, "", ""
}
