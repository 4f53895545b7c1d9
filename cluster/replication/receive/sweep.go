package receive

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
)

// Placement is the part of the shard map that concerns this node.
type Placement interface {
	// Received returns the stripes of a partition that this node owns or is being sent.
	Received(indexer.PartitionID) shard.StripeSet
	// Slot returns the stripe and assignment epoch of an incarnation, if it is live.
	Slot(g indexer.GroupID, s indexer.Slot, incarnation uint64) (stripe shard.Stripe, epoch uint64, ok bool)
}

// States of a replica under Sweep. Both are closed, and have a carrier ID that is never assigned.
const (
	freed   state = closed | written | carrierMask<<carrierShift
	freeing state = freed | 1<<versionShift // its clear may not be applied yet, so no resync may begin
)

// sweepBatch bounds the replicas that are freeing at once.
const sweepBatch = 1024

// leftover is a replica that has content although this node no longer receives its partition and stripe.
type leftover struct {
	wire.SlotIncarnation
	partition indexer.PartitionID
	slot      *slot
	record    *record
	state     state // as last seen or set
}

// Changes increases with every event, other than a change of the shard map, that can create a leftover.
func (o *Owner) Changes() uint64 { return o.version.Load() + o.count.changes.Load() }

// Sweep frees the replicas that this node does not receive and that no current ingest node writes (rule M7).
// An ingest node may know a newer shard map than this node. Candidates found with local are therefore checked
// against the map that confirm returns, which must be no older than the call of confirm. Only one goroutine
// at a time may call Sweep.
func (o *Owner) Sweep(ctx context.Context, local Placement, confirm func(context.Context) (Placement, error)) error {
	found := o.leftovers(local)
	if len(found) == 0 {
		return nil
	}
	current, err := confirm(ctx)
	if err != nil {
		return fmt.Errorf("confirm the shard map: %w", err)
	}
	// The unique version shows later that no writer has touched the replica since.
	closedState := makeState(closed, 0, o.version.Add(1)) | written
	slots := map[wire.SlotIncarnation]bool{}
	found = slices.DeleteFunc(found, func(x leftover) bool {
		if !x.unwanted(current, current.Received(x.partition)) || !x.record.state.CompareAndSwap(x.slot, x.state, closedState) {
			return true
		}
		slots[x.SlotIncarnation] = true
		return false
	})
	// Frames accepted before the replicas closed must be applied before the clears.
	for l := range slots {
		if err := o.quiesce(ctx, l.Group, l.Slot, nil); err != nil {
			return err
		}
	}
	for batch := range slices.Chunk(found, sweepBatch) {
		if err := o.free(batch, closedState); err != nil {
			return err
		}
	}
	return nil
}

func (o *Owner) leftovers(p Placement) (out []leftover) {
	received := map[indexer.PartitionID]shard.StripeSet{}
	partial := func(id indexer.PartitionID) bool {
		if _, ok := received[id]; !ok {
			received[id] = p.Received(id)
		}
		return received[id] != shard.AllStripes
	}
	for k, r := range o.table.in(partial) {
		s := r.state.Load()
		if s&written == 0 || s == freed {
			continue
		}
		sl, _ := o.table.find(k.group, k.partition, k.slot)
		if sl == nil {
			continue
		}
		x := leftover{wire.SlotIncarnation{Group: k.group, Slot: k.slot, Incarnation: sl.incarnation.Load()}, k.partition, sl, r, s}
		if x.unwanted(p, received[k.partition]) {
			out = append(out, x)
		}
	}
	return out
}

// unwanted reports whether Sweep may free the replica. It excludes replicas that the current ingest node
// writes: that node frees them itself, and would not notice that they were closed. It also excludes ended
// incarnations, which Retire frees.
func (x *leftover) unwanted(p Placement, received shard.StripeSet) bool {
	stripe, epoch, live := p.Slot(x.Group, x.Slot, x.Incarnation)
	return live && !received.Has(stripe) && x.slot.incarnation.Load() == x.Incarnation && (phase(x.state) == closed || x.record.epoch.Load() < epoch)
}

// free clears the replicas that are still in the state in which Sweep left them. It never waits for another
// writer, so other writers may wait for it without deadlock.
func (o *Owner) free(batch []leftover, closedState state) error {
	o.sweeping.markPending()
	defer o.sweeping.markApplied()
	w := o.index.NewWriter()
	var b indexer.FrameBuilder
	var err error
	for _, x := range batch {
		if err == nil && x.record.state.CompareAndSwap(x.slot, closedState, freeing) {
			b.Reset(indexer.Header{Group: x.Group, Partition: x.partition, Slot: x.Slot, Incarnation: x.Incarnation, AssignmentEpoch: x.slot.epoch.Load()})
			b.Clear(indexer.AllTiers)
			err = w.Write(b.Frame())
		}
	}
	w.Close() // waits until the clears are applied
	for _, x := range batch {
		if x.record.state.CompareAndSwap(x.slot, freeing, freed) {
			o.count.swept.Add(1)
		}
	}
	return err
}

// beginResync assigns the replica to a carrier that is about to resync it. It fails if the replica is freeing.
func (o *Owner) beginResync(sl *slot, r *record, carrier uint32, epoch uint64) bool {
	for {
		s := r.state.Load()
		if s == freeing {
			return false
		}
		if r.state.CompareAndSwap(sl, s, makeState(resyncing, carrier, 0)|written) {
			r.epoch.Store(sl, epoch)
			o.count.changes.Add(1)
			return true
		}
	}
}
