package member

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// methodAdoptHandover is copywire.MethodAdopt for a handover. The owner fences the slot only
// after it has applied the release, so that its replicas stay readable.
const methodAdoptHandover = "member.adopt-handover"

// handovers follows the released handovers in the log for the owner.
type handovers struct {
	index atomic.Uint64          // of the latest view that was followed
	ends  map[handoverKey]func() // used only by follow
}

type handoverKey struct {
	slot   copywire.SlotLife
	tenure uint64
}

// followHandovers must see every view before the fences do.
func (m *Member) followHandovers(v *state.View) {
	h, ends := &m.handovers, map[handoverKey]func(){}
	for _, id := range v.Handovers() {
		s, _ := v.Catalog.Source(id)
		a := v.Assignments[s.ID]
		if !a.Handover.Released() {
			continue
		}
		for _, r := range s.Ranks {
			k := handoverKey{copywire.SlotLife{Group: indexer.GroupID(s.Group.ID), Slot: indexer.Slot(r.Slot), Life: r.Life}, a.Tenure}
			if ends[k] = h.ends[k]; ends[k] == nil {
				ends[k] = m.owner.BeginHandover(k.slot, a.Handover.FromTenure, a.Tenure)
			}
		}
	}
	for k, end := range h.ends {
		if ends[k] == nil {
			end()
		}
	}
	h.ends = ends
	h.index.Store(v.Index)
}

func (m *Member) serveAdoptHandover(ctx context.Context, peer string, req []byte) ([]byte, error) {
	r, err := copywire.DecodeAdoptRequest(req)
	if err != nil {
		return nil, err
	}
	for m.handovers.index.Load() < r.Tenure {
		if !m.wait(ctx, time.Millisecond) {
			return nil, ctx.Err()
		}
	}
	return m.owner.Methods()[copywire.MethodAdopt](ctx, peer, req)
}

// isHandover reports whether a slot came to this node by a handover that is not finished.
func isHandover(v *state.View, l copywire.SlotLife, tenure uint64) bool {
	g, ok := v.Catalog.GroupByID(uint32(l.Group))
	if !ok {
		return false
	}
	holder, _ := g.Holder(uint32(l.Slot))
	for _, id := range v.Handovers() {
		s, _ := v.Catalog.Source(id)
		if a := v.Assignments[s.ID]; s.Instance == holder.Instance && a.Tenure == tenure && a.Handover.Released() {
			return true
		}
	}
	return false
}

// onlyCurrent leaves the replicas that have all that the outgoing node wrote. A handover is not
// marked in responses, so it must not continue from any other.
func onlyCurrent(l copywire.Labels) copywire.Labels {
	if l.Copies = slices.DeleteFunc(l.Copies, func(c copywire.Label) bool { return !c.Current }); len(l.Copies) == 0 {
		l.Cursor = copywire.Cursor{}
	}
	return l
}
