// Package upkeep has a member's periodic jobs that no other component waits for.
package upkeep

import (
	"context"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/owner"
	"github.com/kvcluster/kvcluster/cluster/raftlog"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport"
)

// sweepEvery is the interval between searches for leftover replicas, and the timeout of the
// confirmation that precedes their removal.
const sweepEvery = 5 * time.Second

// Sweeper frees replicas that this node no longer receives (rule M7). The ingest node
// does that after a move, but its successor does not know about the former owners.
type Sweeper struct {
	Peers *peers.Directory
	Owner *owner.Owner
	Raft  *raftlog.Log
	// Sync returns once Raft has applied all that was committed at the call.
	Sync func(context.Context) error
	Log  *slog.Logger
}

// Run sweeps after each change of the shard map or of the replicas, until ctx is done.
func (s Sweeper) Run(ctx context.Context) error {
	type version struct{ mapIndex, ownerChanges uint64 }
	var swept version
	for transport.Sleep(ctx, transport.UntilTogether(time.Now(), sweepEvery)) == nil {
		v := s.Peers.View()
		current := version{v.Index, s.Owner.Changes()}
		if current == swept {
			continue
		}
		if err := s.Owner.Sweep(ctx, viewPlacement{v, s.Peers.Self()}, s.confirmedPlacement); err != nil {
			s.Log.Debug("leftover replicas are not freed yet", "error", err)
			continue
		}
		swept = current
	}
	return nil
}

// confirmedPlacement returns the placement under a shard map that is no older than the call.
func (s Sweeper) confirmedPlacement(ctx context.Context) (owner.Placement, error) {
	ctx, cancel := context.WithTimeout(ctx, sweepEvery)
	defer cancel()
	err := s.Sync(ctx)
	return viewPlacement{s.Raft.View(), s.Peers.Self()}, err
}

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
	return p.view.SourceStripe(src.ID), p.view.Assignment(src.ID).Tenure, h.Life == incarnation
}
