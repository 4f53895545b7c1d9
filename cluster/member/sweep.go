package member

import (
	"context"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport"
)

// sweepEvery is the interval between searches for leftover replicas, and the timeout of the
// confirmation that precedes their removal.
const sweepEvery = 5 * time.Second

// sweeper frees replicas that this node no longer receives (rule M7). The ingest node
// does that after a move, but its successor does not know about the former owners.
type sweeper struct {
	Peers *peers.Directory
	Owner *receive.Owner
	Raft  *raftlog.Log
	// Sync returns once Raft has applied all that was committed at the call.
	Sync func(context.Context) error
	Log  *slog.Logger
}

// Run sweeps after each change of the shard map or of the replicas, until ctx is done.
func (s sweeper) Run(ctx context.Context) error {
	type version struct{ mapIndex, ownerChanges uint64 }
	var swept version
	for transport.Sleep(ctx, transport.UntilTogether(time.Now(), sweepEvery)) == nil {
		v := s.Peers.View()
		current := version{v.Index, s.Owner.Changes()}
		if current == swept {
			continue
		}
		if err := s.Owner.Sweep(ctx, newPlacement(v, s.Peers.Self()), s.confirmedPlacement); err != nil {
			s.Log.Debug("leftover replicas are not freed yet", "error", err)
			continue
		}
		swept = current
	}
	return nil
}

// confirmedPlacement returns the placement under a shard map that is no older than the call.
func (s sweeper) confirmedPlacement(ctx context.Context) (receive.Placement, error) {
	ctx, cancel := context.WithTimeout(ctx, sweepEvery)
	defer cancel()
	err := s.Sync(ctx)
	return newPlacement(s.Raft.View(), s.Peers.Self()), err
}

// viewPlacement implements receive.Placement for one node. It belongs to one goroutine.
type viewPlacement struct {
	view *state.View
	node string
	// slots saves the lookups in the catalog, because a sweep asks once for each partition of a slot.
	slots map[slotKey]placedSlot
}

type slotKey struct {
	group indexer.GroupID
	slot  indexer.Slot
}

// placedSlot describes a slot. Its incarnation is 0 if the slot is not live.
type placedSlot struct {
	stripe             shard.Stripe
	epoch, incarnation uint64
}

func newPlacement(v *state.View, node string) viewPlacement {
	return viewPlacement{v, node, map[slotKey]placedSlot{}}
}

func (p viewPlacement) Received(partition indexer.PartitionID) shard.StripeSet {
	return p.view.Received(uint32(partition), p.node)
}

func (p viewPlacement) Slot(g indexer.GroupID, s indexer.Slot, incarnation uint64) (stripe shard.Stripe, epoch uint64, ok bool) {
	placed, known := p.slots[slotKey{g, s}]
	if !known {
		if src, live := p.view.Catalog.SlotSource(uint32(g), uint32(s)); live {
			h, _ := src.Group.Holder(uint32(s))
			placed = placedSlot{p.view.SourceStripe(src.ID), p.view.Assignment(src.ID).AssignmentEpoch, h.Incarnation}
		}
		p.slots[slotKey{g, s}] = placed
	}
	return placed.stripe, placed.epoch, incarnation != 0 && placed.incarnation == incarnation
}
