package member

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/owner"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport"
)

// sweepEvery is the interval between searches for leftover replicas, and the timeout of the
// confirmation that precedes their removal.
const sweepEvery = 5 * time.Second

// sweepLeftovers frees replicas that this node no longer receives (rule M7). The ingest node
// does that after a move, but its successor does not know about the former owners.
func (m *Member) sweepLeftovers(ctx context.Context) error {
	var swept [2]uint64 // the map index and the owner's changes at the last complete sweep
	for m.wait(ctx, transport.UntilTogether(time.Now(), sweepEvery)) {
		now := [2]uint64{m.control.View().Index, m.owner.Changes()}
		if now == swept {
			continue
		}
		if err := m.owner.Sweep(ctx, m.placement(), m.confirmedPlacement); err != nil {
			m.log.Debug("leftover replicas are not freed yet", "error", err)
			continue
		}
		swept = now
	}
	return nil
}

// confirmedPlacement returns the placement under a shard map that is no older than the call.
func (m *Member) confirmedPlacement(ctx context.Context) (owner.Placement, error) {
	ctx, cancel := context.WithTimeout(ctx, sweepEvery)
	defer cancel()
	err := m.syncLog(ctx)
	return viewPlacement{m.raft.View(), m.cfg.Self.Name}, err
}

func (m *Member) placement() owner.Placement { return viewPlacement{m.control.View(), m.cfg.Self.Name} }

// viewPlacement implements owner.Placement for one node.
type viewPlacement struct {
	view *state.View
	node string
}

func (p viewPlacement) Received(partition indexer.PartitionID) shard.StripeSet {
	return p.view.Received(uint32(partition), p.node)
}

func (p viewPlacement) Slot(g indexer.GroupID, s indexer.Slot, incarnation uint64) (stripe shard.Stripe, epoch uint64, ok bool) {
	src, ok := p.view.Catalog.SlotSource(uint32(g), uint32(s))
	if !ok {
		return 0, 0, false
	}
	h, _ := src.Group.Holder(uint32(s))
	return p.view.SourceStripe(src.ID), p.view.Assignments[src.ID].Tenure, h.Life == incarnation
}
