package search

import "github.com/kvcluster/kvcluster/cluster/state"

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
