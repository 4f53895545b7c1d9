package member

import (
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// methodAdoptHandover is copywire.MethodAdopt for a handover. The owner fences the slot only
// after it has applied the release, so that its replicas stay readable.
const methodAdoptHandover = "member.adopt-handover"

// fences returns the subscriber that gives the owner each view's fences (rules L3, H3). The new ingest
// node's own fence is not enough, because it may be unable to reach this node and continue without it.
func (m *Member) fences() func(*state.View) {
	var last *state.View
	return func(v *state.View) {
		for _, id := range v.ChangedSources(last) {
			s, _ := v.Catalog.Source(id)
			for _, r := range s.Ranks {
				f := transfer.FenceOf(v.Assignments[id], r.Life)
				m.owner.SetFence(copywire.SlotLife{Group: indexer.GroupID(s.Group.ID), Slot: indexer.Slot(r.Slot), Life: f.Life}, f.Epoch, f.Readable)
			}
		}
		last = v
		m.fenced.Store(v.Index)
	}
}

func (m *Member) serveAdoptHandover(ctx context.Context, peer string, req []byte) ([]byte, error) {
	r, err := copywire.DecodeAdoptRequest(req)
	if err != nil {
		return nil, err
	}
	for m.fenced.Load() < r.Tenure {
		if !m.wait(ctx, time.Millisecond) {
			return nil, ctx.Err()
		}
	}
	return m.owner.Methods()[copywire.MethodAdopt](ctx, peer, req)
}

// onlyCurrent keeps only the replicas that have everything that the outgoing node wrote. A handover is
// not marked in responses, so it must not adopt any other replica.
func onlyCurrent(l copywire.Labels) copywire.Labels {
	if l.Copies = slices.DeleteFunc(l.Copies, func(c copywire.Label) bool { return !c.Current }); len(l.Copies) == 0 {
		l.Cursor = copywire.Cursor{}
	}
	return l
}
