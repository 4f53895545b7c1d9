package adoption

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/member/internal/peers"
	"github.com/kvcluster/kvcluster/cluster/replication/receive"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport"
)

// MethodHandover is wire.MethodAdopt for a handover. The owner fences the slot only
// after it has applied the release, so that its replicas stay readable.
const MethodHandover = "member.adopt-handover"

// fenceTimeout limits the fence RPC to one node. The node responds once it has applied the frames
// that it has received. A node that takes longer is skipped in this attempt, unless it is only slow.
const fenceTimeout = 2 * time.Second

// Fences gives this node's owner the fences of each view (rules L3, H3). The new ingest node's own fence is not
// enough, because it may be unable to reach this node and continue without it. It is safe for concurrent use.
type Fences struct {
	owner    *receive.Owner
	previous *state.View   // used only by follow
	index    atomic.Uint64 // of the latest view whose fences the owner has
}

// NewFences returns Fences that follow the log once their Adopter starts.
func NewFences(o *receive.Owner) *Fences { return &Fences{owner: o} }

func (f *Fences) follow(v *state.View) {
	for _, id := range v.ChangedSources(f.previous) {
		source, _ := v.Catalog.Source(id)
		for _, rank := range source.Ranks {
			fence := transfer.FenceOf(v.Assignment(id), rank.Incarnation)
			slot := wire.SlotIncarnation{Group: indexer.GroupID(source.Group.ID), Slot: indexer.Slot(rank.Slot), Incarnation: fence.Incarnation}
			f.owner.SetFence(slot, fence.Epoch, fence.Readable)
		}
	}
	f.previous = v
	f.index.Store(v.Index)
}

// ServeHandover is the handler of MethodHandover.
func (f *Fences) ServeHandover(ctx context.Context, peer string, req []byte) ([]byte, error) {
	r, err := wire.DecodeAdoptRequest(req)
	if err != nil {
		return nil, err
	}
	for f.index.Load() < r.AssignmentEpoch {
		if transport.Sleep(ctx, time.Millisecond) != nil {
			return nil, ctx.Err()
		}
	}
	return f.owner.Methods()[wire.MethodAdopt](ctx, peer, req)
}

// ownerReport is one node's response to the fence: its cursor and replicas for a slot.
type ownerReport struct {
	final    bool // the replicas have all frames of the previous ingest node, as in a handover
	cursor   wire.Cursor
	replicas []wire.AppliedPosition // applied positions, only for partitions that the node owns
}

// fence makes every live member reject the slot's frames from older epochs, and returns their reports by
// name. It fails if a member knows a newer epoch or incarnation, or if this node's own fence fails.
func (a *Adopter) fence(ctx context.Context, j *job, stripe shard.StripeSet) (map[string]ownerReport, error) {
	ctx, cancel := context.WithDeadline(ctx, j.deadline)
	defer cancel()
	v := a.deps.Peers.View()
	handover := transfer.ReleaseOf(v, uint32(j.slot.Group), uint32(j.slot.Slot), j.epoch)
	var names []string
	for _, m := range v.Members {
		mayRespond := a.deps.Peers.Alive(m.Name) && !m.Quarantine.Isolated()
		if m.Name == a.self || mayRespond || j.live(m.Name) {
			names = append(names, m.Name)
		}
	}
	var refused atomic.Pointer[error]
	reports := peers.AskAll(names, func(name string) (ownerReport, error) {
		response, err := a.fenceAt(ctx, name, j, handover.Released())
		switch {
		case err == nil:
			return reportOf(v, name, stripe, response, handover), nil
		case errors.Is(err, receive.ErrAssignmentEpoch), errors.Is(err, receive.ErrIncarnation):
			refused.Store(&err)
		case name == a.self:
			// Frames from the previous ingest node may still be queued here. They would reach the index
			// after this node's own writes.
			refused.Store(new(fmt.Errorf("%w: this node itself: %w", errAbsent, err)))
		default:
			a.deps.Log.Warn("cannot get a slot's state from an owner", "owner", name, "slot", j.slot, "error", err)
		}
		return ownerReport{}, err
	})
	if err := refused.Load(); err != nil {
		return nil, *err
	}
	return reports, nil
}

// fenceAt makes the fence RPC to one member.
func (a *Adopter) fenceAt(ctx context.Context, name string, j *job, handover bool) (wire.AppliedPositions, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	live := j.live // the next attempt changes the field
	a.deps.Go(func(context.Context) {
		a.awaitFailure(ctx, name, live)
		cancel()
	})
	method := wire.MethodAdopt
	if handover {
		method = MethodHandover
	}
	req := wire.AdoptRequest{SlotIncarnation: j.slot, AssignmentEpoch: j.epoch}
	response, err := a.deps.Peers.Call(ctx, name, method, req.Append(nil))
	if err != nil {
		return wire.AppliedPositions{}, err
	}
	return wire.DecodeAppliedPositions(response)
}

// awaitFailure returns after fenceTimeout, or once a node is found dead. The leader may have detected the
// failure before this node did. A slow node is awaited, because a second request would queue behind the first.
func (a *Adopter) awaitFailure(ctx context.Context, name string, live func(name string) bool) {
	deadline := admission.NewDeadline(time.Now(), fenceTimeout)
	for transport.Sleep(ctx, pollInterval) == nil {
		dead := name != a.self && !live(name)
		if dead || deadline.Expired(time.Now(), a.deps.Pressure.Slow(name)) {
			return
		}
	}
}

// reportOf keeps the part of a member's response that an adoption may use.
func reportOf(v *state.View, name string, stripe shard.StripeSet, response wire.AppliedPositions, handover state.Handover) ownerReport {
	r := ownerReport{final: handover.Released(), cursor: response.Cursor, replicas: response.Replicas}
	if handover.Released() {
		// A handover is not marked in responses, so it may adopt only replicas that have all that the outgoing node wrote.
		// One of an earlier epoch may look current, because an isolated owner is not told to close its replicas.
		r.replicas = slices.DeleteFunc(r.replicas, func(x wire.AppliedPosition) bool { return !x.Current || x.AssignmentEpoch < handover.FromEpoch })
		if len(r.replicas) == 0 {
			r.cursor = wire.Cursor{}
		}
	}
	// Former owners and the targets of moves may hold leftovers, which lack the later batches that the cursor covers.
	r.replicas = slices.DeleteFunc(r.replicas, func(x wire.AppliedPosition) bool {
		return int(x.Partition) >= len(v.Owners) || v.Owned(uint32(x.Partition), name)&stripe == 0
	})
	return r
}
